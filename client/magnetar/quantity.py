"""Parses and formats durations and sizes such as `90 s`, `1.5h`, `1h30m` and `10MB`.

The command line, settings files and policies all use this module. Case is ignored, and spaces may
precede a unit. K, M, G and T are powers of 1024, as in Pulsar, Docker and systemd, whether they are
followed by `B`, `iB` or nothing.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from magnetar.errors import InvalidArgument

SPAN_EXAMPLES: Final = "500ms, 90s, 30m, 1.5h or 7d"
SIZE_EXAMPLES: Final = "500KB, 10MB or 1.5GB"
MAX_CHARACTERS: Final = 64
"""The maximum length of a quantity's text. Longer texts would be slow to parse."""

_PART = re.compile(r"\s*([0-9]+(?:\.[0-9]*)?|\.[0-9]+)\s*([a-z]+)", re.ASCII | re.IGNORECASE)
_NUMBER = re.compile(r"[+-]?[0-9][0-9_]*(\.[0-9]*)?", re.ASCII)

_SPANS: Final = {
    word: factor
    for words, factor in (
        ("ms msec msecs millis millisecond milliseconds", 1),
        ("s sec secs second seconds", 1_000),
        ("m min mins minute minutes", 60_000),
        ("h hr hrs hour hours", 3_600_000),
        ("d day days", 86_400_000),
        ("w week weeks", 7 * 86_400_000),
    )
    for word in words.split()
}
_SIZES: Final = {"b": 1, "byte": 1, "bytes": 1} | {
    f"{letter}{ending}": 1024**power
    for power, letter in enumerate("kmgt", start=1)
    for ending in ("", "b", "ib")
}


@dataclass(frozen=True, slots=True)
class Unit:
    """A unit of time or size. One unit equals `factor` milliseconds or `factor` bytes."""

    words: Mapping[str, int]
    factor: int
    plural: str
    examples: str


_UNITS: Final = {
    "ms": Unit(_SPANS, 1, "milliseconds", SPAN_EXAMPLES),
    "s": Unit(_SPANS, 1_000, "seconds", SPAN_EXAMPLES),
    "seconds": Unit(_SPANS, 1_000, "seconds", SPAN_EXAMPLES),
    "minutes": Unit(_SPANS, 60_000, "minutes", SPAN_EXAMPLES),
    "bytes": Unit(_SIZES, 1, "bytes", SIZE_EXAMPLES),
}


def unit_of(name: str) -> Unit | None:
    """Return the unit at the end of a name such as `retention_minutes`, or None if it has none."""
    return _UNITS.get(name.rpartition("_")[2])


def plain_number(text: str) -> int | float | None:
    """Parse a number without a unit. Return None if the text is anything else."""
    text = text.strip()
    found = _NUMBER.fullmatch(text) if len(text) <= MAX_CHARACTERS else None
    if found is None:
        return None
    return float(text.replace("_", "")) if found[1] else int(text.replace("_", ""))


def span_or_none_ms(text: str) -> int | None:
    """Parse a duration with units into milliseconds. Return None if the text is anything else.

    Raises InvalidArgument if the duration is ambiguous, such as `1M`.
    """
    return _sum(text, _SPANS)


def span_ms(text: str) -> int:
    """Parse a duration into milliseconds.

    Raises InvalidArgument if the text is not a duration or has no unit.
    """
    found = _sum(text, _SPANS)
    if found is not None:
        return found
    number = plain_number(text)
    if number == 0:
        return 0
    if number is not None and number > 0:
        raise InvalidArgument(
            f"the duration {number} has no unit: write {number}s, {number}m, {number}h or {number}d"
        )
    raise InvalidArgument(f"invalid duration {text!r}; write one such as {SPAN_EXAMPLES}")


def count_of(text: str, unit: Unit) -> int | float:
    """Parse a quantity and convert it to `unit`. A plain number is already in that unit.

    Raises InvalidArgument if the text is not a quantity.
    """
    total = _sum(text, unit.words)
    if total is not None:
        return total / unit.factor if total % unit.factor else total // unit.factor
    number = plain_number(text)
    if number is None:
        raise InvalidArgument(
            f"invalid quantity {text!r}; write a number of {unit.plural}, or a value with a unit"
            f" such as {unit.examples}"
        )
    return number


def text_of(count: int, unit: Unit) -> str:
    """Format a count of `unit` as `7d` or `10GB`, in the largest unit that needs no rounding.

    0 and negative counts often have a special meaning, so they stay plain numbers.
    """
    if count <= 0:
        return str(count)
    total = count * unit.factor
    words = ("d", "h", "m", "s", "ms") if unit.words is _SPANS else ("TB", "GB", "MB", "KB", "B")
    word = next(word for word in words if total % unit.words[word.lower()] == 0)
    return f"{total // unit.words[word.lower()]}{word}"


def size_text(size_bytes: float) -> str:
    """Format a size for people, rounded, as in `183 B` or `1.5 MiB`."""
    if size_bytes < 1024:
        return f"{size_bytes:.0f} B"
    from humanize import naturalsize

    return naturalsize(size_bytes, binary=True)


def duration(seconds: float) -> str:
    """Format a duration for people, rounded down, in its largest unit that gives at least 2."""
    for unit, length_s in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length_s:
            return f"{seconds // length_s:,.0f} {unit}"
    return "1 second" if int(seconds) == 1 else f"{max(int(seconds), 0)} seconds"


def _sum(text: str, words: Mapping[str, int]) -> int | None:
    """Add up parts such as `1h 30m`. Return None if the text has another form."""
    text = text.strip()
    if len(text) > MAX_CHARACTERS:
        return None
    total = at = 0
    while at < len(text):
        part = _PART.match(text, at)
        if part is None or part[2].lower() not in words:
            return None
        if part[2] == "M" and words is _SPANS:
            raise InvalidArgument(
                f"ambiguous duration {text!r}: M may mean minutes or months; write {part[1]}m for"
                " minutes, or give the duration in days"
            )
        total += _times(part[1], words[part[2].lower()])
        at = part.end()
    return total if at else None


def _times(number: str, factor: int) -> int:
    """Multiply a decimal number by `factor` and round the result.

    Raises InvalidArgument instead of rounding down to 0, since 0 often has a special meaning.
    """
    whole, _, decimals = number.partition(".")
    scale = int("1" + "0" * len(decimals))
    exact = int(whole + decimals) * factor
    found = (2 * exact + scale) // (2 * scale)
    if exact and not found:
        raise InvalidArgument(f"{number} is too small: it would be rounded to 0")
    return found
