"""Prints the results of commands as aligned text, JSON or YAML."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import fields, is_dataclass
from datetime import UTC, datetime
from enum import Enum
from typing import TYPE_CHECKING, Any

import typer

from magnetar.cli.formats import Format
from magnetar.escapes import escaped, escaped_text
from magnetar.quantity import size_text

if TYPE_CHECKING:
    from magnetar.admin.topic_values import PeekedMessages, StoredMessage


def plain(value: Any) -> Any:
    """Convert a result to JSON-compatible types. Bytes fields are converted by `readable`."""
    from magnetar.message_id import MessageId
    from magnetar.scheduled_id import ScheduledId

    if isinstance(value, MessageId | ScheduledId):
        return str(value)
    if is_dataclass(value):
        found: dict[str, Any] = {}
        for field in fields(value):
            part = getattr(value, field.name)
            if isinstance(part, bytes):
                found |= readable(field.name, part)
            else:
                found[field.name] = plain(part)
        return found
    if isinstance(value, Mapping):
        return {key: plain(part) for key, part in value.items()}
    if isinstance(value, tuple | list):
        return [plain(part) for part in value]
    return value.value if isinstance(value, Enum) else value


def readable(name: str, value: bytes) -> dict[str, str]:
    """Convert a bytes field for JSON output.

    Returns `{name: text}` if the bytes are valid UTF-8, and otherwise `{name + "_base64":
    encoded}`.
    """
    try:
        return {name: value.decode()}
    except UnicodeDecodeError:
        from base64 import b64encode

        return {f"{name}_base64": b64encode(value).decode()}


def dump(output: Format, value: Any) -> None:
    """Print one JSON or YAML document."""
    typer.echo(output.document(plain(value)))


def table(rows: Iterable[Mapping[str, Any]], none: str) -> None:
    """Print the rows as a table, with the first row's keys as headings.

    Numbers are right-aligned. If there are no rows, nothing is printed on stdout, and the `none`
    argument is printed on stderr as a notice.
    """
    from tabulate import tabulate

    found = [{key: cell(value) for key, value in row.items()} for row in rows]
    if not found:
        typer.echo(none, err=True)
        return
    heads = [*found[0]]
    lines = [[head.replace("_", " ").upper() for head in heads]]
    lines += [[row[head] for head in heads] for row in found]
    numeric = (all(_is_number(row[head]) for row in found) for head in heads)
    sides = ["right" if is_numeric else "left" for is_numeric in numeric]
    typer.echo(
        tabulate(
            lines, (), "plain", colalign=sides, disable_numparse=True, preserve_whitespace=True
        )
    )


def record(values: Mapping[str, Any]) -> None:
    """Print one name and value per line, omitting empty values."""
    shown = {cell(key).replace("_", " "): cell(value) for key, value in values.items()}
    width = max(map(len, shown), default=0)
    for key, text in shown.items():
        if text:
            typer.echo(f"{key.ljust(width)}  {text}")


def line(text: str) -> None:
    """Print one line, with control characters escaped."""
    typer.echo(escaped(text))


def note(text: str) -> None:
    """Print one line on stderr, with control characters escaped."""
    typer.echo(escaped(text), err=True)


def report_result(output: Format, text: str, /, **values: Any) -> None:
    """Print a command's result on stdout: the text for people, or the values for programs."""
    dump(output, values) if output.structured else line(text)


def report_change(output: Format, text: str, /, **values: Any) -> None:
    """Say on stderr what a command did. Only JSON and YAML, with the values, go to stdout."""
    note(text)
    if output.structured:
        dump(output, values)


def indented(content: str, indent: str) -> None:
    """Print a payload indented, so that its lines cannot be mistaken for the command's output."""
    for one in content.splitlines():
        typer.echo(indent + escaped_text(one))


def shown_offset(message: StoredMessage) -> str:
    return "" if message.offset is None else str(message.offset)


def id_and_offset(message: StoredMessage) -> str:
    offset = shown_offset(message)
    return f"{message.message_id} offset:{offset}" if offset else str(message.message_id)


def counted(count: int, noun: str) -> str:
    """Format a count with its noun, as in `1 message` or `3 messages`."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def cell(value: Any) -> str:
    """Format a value as one line of text."""
    if type(value) in (str, int):  # most cells, for which `plain` would be slow
        return escaped(str(value))
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:,.1f}"
    if isinstance(value, Mapping):
        return ", ".join(f"{cell(key)}={cell(part)}" for key, part in value.items())
    if isinstance(value, tuple | list):
        return ", ".join(cell(part) for part in value)
    return escaped(str(plain(value)))


def _is_number(text: str) -> bool:
    return text.replace(",", "").replace(".", "", 1).removeprefix("-").isdigit()


def when(time_ms: int) -> str:
    """Format a timestamp for display, or return "" if it is not set."""
    return iso_time(time_ms).replace("T", " ").replace("+00:00", " UTC") if time_ms > 0 else ""


def iso_time(time_ms: int) -> str:
    """Format a timestamp as ISO 8601 in UTC, or as milliseconds if it is out of range."""
    try:
        found = datetime.fromtimestamp(time_ms / 1000, UTC)
    except OverflowError, ValueError, OSError:
        return f"{time_ms} ms"
    return found.isoformat(timespec="milliseconds")


def size(size_bytes: int) -> str:
    """Format a size in a suitable unit, or return "" if it is negative (unknown)."""
    return "" if size_bytes < 0 else size_text(size_bytes)


def rate(messages: float, size_bytes: float) -> str:
    """Format a rate in messages and bytes per second."""
    return f"{messages:,.1f}/s, {size(int(size_bytes))}/s"


def names(found: Sequence[str], output: Format, none: str) -> None:
    """Print a list of names, one per line."""
    if output.structured:
        dump(output, found)
    elif not found:
        typer.echo(none, err=True)
    else:
        typer.echo("\n".join(map(cell, found)))


def warn_if_stopped_early(found: PeekedMessages) -> None:
    """Warn on stderr if a peek reached a limit before the end of the backlog."""
    if found.stopped_at:
        places = ", ".join(map(str, found.stopped_at))
        typer.echo(f"stopped reading at {places}; more messages may follow", err=True)
