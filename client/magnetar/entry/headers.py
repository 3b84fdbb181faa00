"""Ordered binary headers, and keys that are bytes. Text readers get a lossy view of both."""

from base64 import b64encode
from collections.abc import Iterable
from typing import Final

from magnetar.entry.layout import NO_TEXT
from magnetar.errors import InvalidFrame

TAG_PROPERTY: Final = "magnetar.tag"
"""The header or property that has a message's tag in the protocols without tags."""

Header = tuple[bytes, bytes | None]
"""A name and a value. Names may repeat."""


def encode_headers(headers: Iterable[Header]) -> bytes:
    """Encode each name and value as a u32 length, or `NO_TEXT` for None, and its bytes."""
    parts: list[bytes] = []
    for header in headers:
        for item in header:
            parts += ((NO_TEXT if item is None else len(item)).to_bytes(4, "little"), item or b"")
    return b"".join(parts)


def parse_headers(block: bytes) -> list[Header]:
    """Parse the result of `encode_headers`. Raises InvalidFrame."""
    at, items = 0, list[bytes | None]()
    while at + 4 <= len(block):
        length, at = int.from_bytes(block[at : at + 4], "little"), at + 4
        items.append(None if length == NO_TEXT else block[at : at + length])
        at += 0 if length == NO_TEXT else length
    names = [name for name in items[::2] if name is not None]
    if at != len(block) or len(items) != 2 * len(names):
        raise InvalidFrame("invalid batch: a message's headers do not add up to their size")
    return list(zip(names, items[1::2], strict=True))


def properties_of(headers: Iterable[Header]) -> dict[str, str]:
    """Return the last value of each name, leaving out the headers that are not UTF-8 text."""
    found = {}
    for name, value in headers:
        try:
            if value is not None:
                found[name.decode()] = value.decode()
        except UnicodeDecodeError:
            continue
    return found


def key_text(key: bytes) -> tuple[str, bool]:
    """Return a key for a text column, and whether it had to be encoded in base64."""
    try:
        return key.decode(), False
    except UnicodeDecodeError:
        return b64encode(key).decode(), True
