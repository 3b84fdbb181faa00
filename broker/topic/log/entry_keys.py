"""Reads the keys of an entry's messages. Pulsar's batches are not converted for that."""

from collections.abc import Callable, Sequence
from typing import Final

from broker.topic.log.stored_entry import StoredEntry
from magnetar.entry import EntryView, WireProtocol, pulsar
from magnetar.entry.foreign import foreign_batch_of
from magnetar.errors import InvalidFrame

KEY_BYTES: Final = 60
"""The memory that a key in a list uses besides its characters."""

_PULSAR: Final = int(WireProtocol.PULSAR)


def keys_of(
    entry: StoredEntry, view_of: Callable[[StoredEntry], EntryView] = StoredEntry.view
) -> Sequence[str | None] | None:
    """Return the key of each message, or None if none has one.

    An entry that cannot be decoded also gives None. It is then delivered, so that the consumer
    sees the error.
    """
    try:
        foreign = None if entry.picked else foreign_batch_of(entry.body)
        if foreign is not None and foreign[0] == _PULSAR:
            return pulsar.keys_of(memoryview(foreign[2]), entry.count)
        return view_of(entry).keys()
    except InvalidFrame:
        return None


def single_keys(entries: list[StoredEntry]) -> tuple[list[str | None], int]:
    """Return the key of each entry that has one message, None for the others, and their size."""
    found = [keys_of(entry) if entry.count == 1 else None for entry in entries]
    keys = [one[0] if one else None for one in found]
    return keys, sum(map(len, filter(None, keys))) + len(keys) * KEY_BYTES
