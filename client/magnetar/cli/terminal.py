"""Escapes control characters on stdout and stderr, so that messages cannot control a terminal."""

from __future__ import annotations

import errno
import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, TextIO, cast

_CONTROLS: Final = r"\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069"
"""The characters to escape, as the content of a regular expression's character class.

They are the control characters other than tab and newline, the Unicode line separators, and the
text direction overrides.
"""
_IN_TEXT: Final = re.compile(f"[{_CONTROLS}]")
_IN_VALUE: Final = re.compile(rf"[\t\n{_CONTROLS}]")
_NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def escaped(value: str) -> str:
    """Return a name or value as one line, with control characters as Python escapes."""
    return _IN_VALUE.sub(_escape, value)


def escaped_text(text: str) -> str:
    """Escape control characters like `escaped`, but keep newlines and tabs."""
    return _IN_TEXT.sub(_escape, text)


def _escape(found: re.Match[str]) -> str:
    return found[0].encode("unicode_escape").decode()


class _EscapingStream:
    """A text stream that escapes control characters. Bytes written to `buffer` are not escaped."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        self._stream.write(escaped_text(text))
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


@contextmanager
def guarded_output() -> Iterator[None]:
    """Protect stdout and stderr inside this block, in two ways.

    If a stream is a terminal, control characters written to it are escaped. If a write fails
    because the disk is full, the program exits with status 1 and a one-line error instead of a
    traceback.
    """
    streams = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = map(_guarded, streams)
    try:
        try:
            yield
        finally:
            if sys.stdout is not None:
                sys.stdout.flush()
    except OSError as error:
        if error.errno not in _NO_SPACE:
            raise
        # Otherwise Python tries again at its exit, and prints the error a second time.
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        sys.exit(
            f"magnetar: cannot write {error.filename or 'the output'}: {error.strerror}; free some"
            " space, or write to another place"
        )
    finally:
        sys.stdout, sys.stderr = streams


def _guarded(stream: TextIO) -> TextIO:
    is_terminal = stream is not None and stream.isatty()
    return cast(TextIO, _EscapingStream(stream)) if is_terminal else stream


def write_exactly(content: bytes) -> None:
    """Write all of these bytes to stdout, unchanged, or raise OSError."""
    left = memoryview(content)
    while left:  # with PYTHONUNBUFFERED, a write may be partial
        left = left[sys.stdout.buffer.write(left) :]
    sys.stdout.buffer.flush()


def show_progress(text: str) -> None:
    """Overwrite the last line of stderr with the text, if stderr is a terminal."""
    if sys.stderr.isatty():
        sys.stderr.buffer.write(f"\r{escaped(text)}\033[K".encode(errors="backslashreplace"))
        sys.stderr.buffer.flush()
