"""Finds the entries at which chunked messages begin and end."""

from typing import Final, Protocol

from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.transaction_state import Ranges
from ledger.position import Position
from magnetar.entry import parse_prefix
from magnetar.entry.chunks import Chunk, chunk_of

MAX_STEPS: Final = 1_000
"""The number of entries that a search reads backwards before it gives up."""


class SearchableLog(Protocol):
    async def before_ordinal(self, ordinal: int) -> Position: ...

    async def next_readable(self, after: Position) -> StoredEntry | None: ...


def chunk_in(entry: StoredEntry) -> Chunk | None:
    is_possible = entry.count == 1 and entry.is_extended
    return chunk_of(parse_prefix(entry.body)[1]) if is_possible else None


async def first_chunk(entry: StoredEntry, log: SearchableLog) -> StoredEntry:
    """Return the entry at which this entry's message begins, or this one if that is unknown."""
    last, at = chunk_in(entry), entry
    for _ in range(MAX_STEPS if last and last.number else 0):
        if last is None or (before := await _previous(at, log)) is None:
            break
        at, chunk = before, chunk_in(before)
        if chunk is not None and (chunk.message_id, chunk.number) == (last.message_id, 0):
            return at
    return entry


async def last_complete(
    entry: StoredEntry | None, log: SearchableLog, hidden: Ranges
) -> StoredEntry | None:
    """Return the newest entry up to this one that ends a message, so that a reader gets it.

    `hidden` has the ordinals of the messages that no reader gets.
    """
    for _ in range(MAX_STEPS):
        if entry is None or (
            entry.present
            and entry.first_ordinal not in hidden
            and ((chunk := chunk_in(entry)) is None or chunk.is_last)
        ):
            break
        entry = await _previous(entry, log)
    return entry


async def _previous(entry: StoredEntry, log: SearchableLog) -> StoredEntry | None:
    """Return the entry before this one. Compaction may have left a gap of any size before it."""
    distance, found = 1, None
    while found is None and distance < 2 * entry.first_ordinal + 1:
        start = max(entry.first_ordinal - distance, 0)
        following = await log.next_readable(await log.before_ordinal(start))
        for _ in range(MAX_STEPS):
            if following is None or following.first_ordinal >= entry.first_ordinal:
                break
            found, following = following, await log.next_readable(following.position)
        distance *= 2
    return found
