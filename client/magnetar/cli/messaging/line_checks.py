"""Warns if sending a file as one message per line is probably a mistake."""

import typer

from magnetar.cli.printing import counted


class LineChecks:
    """Checks the lines of one file before they are sent."""

    def __init__(self, source: str, *, raw: bool, skip_blank: bool) -> None:
        self._source = source
        self._raw = raw
        self._skip_blank = skip_blank
        self._began = False
        self._blank_lines = 0

    def messages(self, lines: list[bytes]) -> list[bytes]:
        """Check the next lines of the file and return them, without blank lines if those are
        skipped.
        """
        if lines and not self._began:
            self._began = True
            self._check_first(lines[0])
        if self._skip_blank:
            return list(filter(bytes.strip, lines))
        self._blank_lines += lines.count(b"") + sum(map(bytes.isspace, lines))
        return lines

    def finish(self) -> None:
        """Warn if blank lines were sent as messages."""
        if self._blank_lines:
            self._warn(
                f"{counted(self._blank_lines, 'message')} from blank lines; to leave them out,"
                " use --skip-blank-lines"
            )

    def _check_first(self, line: bytes) -> None:
        if line.strip() in (b"{", b"[", b"[{"):
            self._warn(
                "this looks like one JSON document, but each line becomes a message; to send it as"
                " one, use --whole-file"
            )
        elif b"\r" in line and not self._raw:
            self._warn(
                "a CR alone does not end a line, so it stays in the message; to split there, pipe"
                r" the file through tr '\r' '\n'"
            )

    def _warn(self, text: str) -> None:
        typer.echo(f"warning: {self._source}: {text}", err=True)
