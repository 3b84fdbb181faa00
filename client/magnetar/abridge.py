"""Shortens oversized input in error messages."""

from typing import Final

MAX_VALUE_CHARACTERS: Final = 600
MAX_ERROR_CHARACTERS: Final = 10_000
"""The length, in characters, above which an error message is shortened."""
KEPT_CHARACTERS: Final = 250
"""The number of characters kept at each end of a shortened text.

Both ends are kept because an error message usually starts with the problem and ends with the
remedy.
"""


def abridged(text: str, max_characters: int = MAX_ERROR_CHARACTERS) -> str:
    """Return the text, or only its two ends if it is longer than `max_characters`."""
    if len(text) <= max_characters:
        return text
    omitted = len(text) - 2 * KEPT_CHARACTERS
    return f"{text[:KEPT_CHARACTERS]}[... {omitted:,} characters ...]{text[-KEPT_CHARACTERS:]}"


def quoted(value: object) -> str:
    """Return the `repr` of a value, shortened for an error message."""
    return abridged(repr(value), MAX_VALUE_CHARACTERS)
