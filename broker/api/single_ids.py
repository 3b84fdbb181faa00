"""The entry ids under which Pulsar's port sends one message of a batch alone.

They have the batch index in their upper bits. Applications log them, so every port accepts them.
"""

from typing import Final

INDEX_SHIFT: Final = 40
EARLY_CHUNK: Final = 1 << 61
"""Marks the chunks into which the broker has cut a message, except the last."""


def single_entry_id(entry_id: int, index: int) -> int:
    """Return the entry id under which one message of a batch is sent alone."""
    return entry_id | (index + 1) << INDEX_SHIFT


def stored_place(entry_id: int, index: int) -> tuple[int, int]:
    """Return the log's entry id and batch index for those that a client got."""
    if not 1 << INDEX_SHIFT <= entry_id < 2 * EARLY_CHUNK:
        return entry_id, index
    upper, lower = divmod(entry_id & ~EARLY_CHUNK, 1 << INDEX_SHIFT)
    return lower, upper - 1 if upper else index
