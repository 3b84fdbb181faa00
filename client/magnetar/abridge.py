"""Keeps errors from repeating oversized input whole."""

from __future__ import annotations

from typing import Final

MAX_VALUE_CHARACTERS: Final = 600
MAX_ERROR_CHARACTERS: Final = 10_000
"""Above the longest error text that is meant to be read whole."""
KEPT_CHARACTERS: Final = 250
"""At each end: the problem is usually at the beginning, and the remedy at the end."""


def abridged(text: str, max_characters: int = MAX_ERROR_CHARACTERS) -> str:
    """Return the text, or only its two ends if it is longer than `max_characters`."""
    if len(text) <= max_characters:
        return text
    omitted = len(text) - 2 * KEPT_CHARACTERS
    return f"{text[:KEPT_CHARACTERS]}[... {omitted:,} characters ...]{text[-KEPT_CHARACTERS:]}"


def quoted(value: object) -> str:
    """Return the `repr` of a value for an error text."""
    return abridged(repr(value), MAX_VALUE_CHARACTERS)
