"""Finds entries in a topic's compacted run by binary search over its blocks."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from cachetools import FIFOCache

from broker.topic.log.compacted_entry import CompactedEntry, parse_block
from broker.topic.log.holes import LOST
from broker.topic.log.stored_entry import ErasedEntry, StoredEntry
from ledger.managed_log import ManagedLog
from magnetar.errors import CorruptRecord, MagnetarError
from metadata.compaction import CompactedRun

CACHED_BLOCKS: Final = 4
MAX_KNOWN_ENDS: Final = 16_384

Earlier = Callable[[StoredEntry], bool]
"""Returns whether an entry lies before the wanted one. It must not use the entry's body."""


class CompactedBlocks:
    """Reads the current run of one topic, for all its subscriptions."""

    def __init__(self, log: ManagedLog) -> None:
        self._log = log
        self.store = log.compacted_store()
        self._blocks = FIFOCache[tuple[int, int], list[CompactedEntry]](CACHED_BLOCKS)
        self._ends: dict[tuple[int, int], StoredEntry] = {}
        """The last entry, without its body, of each block that was read."""

    def forget(self) -> None:
        """Free the cached blocks."""
        self._blocks.clear()

    async def from_first(self, earlier: Earlier) -> list[CompactedEntry]:
        """Return the first entry that is not `earlier` and the rest of its block, or [].

        Raises CorruptRecord if the run is lost, and other errors if it cannot be read now.
        """
        return await self._in_run(partial(self.search, earlier=earlier))

    async def last_kept(self) -> CompactedEntry | None:
        """Return the last entry that has a message left, or None."""

        async def search(run: CompactedRun) -> list[CompactedEntry]:
            for number in reversed(range(run.blocks)):
                if kept := [one for one in await self.block(run, number) if one.kept]:
                    return kept[-1:]
            return []

        return next(iter(await self._in_run(search)), None)

    async def _in_run(
        self, search: Callable[[CompactedRun], Awaitable[list[CompactedEntry]]]
    ) -> list[CompactedEntry]:
        """Search the current run, and again if compaction has replaced it meanwhile."""
        while (run := self._log.record.compaction.run) is not None:
            try:
                found = await search(run)
            except MagnetarError:
                if run == self._log.record.compaction.run:
                    raise
            else:
                if run == self._log.record.compaction.run:
                    return found
        return []

    async def without_erased(self, entries: list[StoredEntry]) -> list[StoredEntry]:
        """Mark the messages in consecutive log entries that no reader may get any more (C6)."""
        erased_below = self._log.record.compaction.erased_below
        if not entries or entries[0].first_ordinal >= erased_below:
            return entries
        kept: dict[int, int] = {}
        at, end = entries[0].first_ordinal, min(entries[-1].end_ordinal, erased_below)
        while at < end and (found := await self.from_first(partial(_ends_by, at))):
            kept.update((one.first_ordinal, one.kept) for one in found)
            at = found[-1].end_ordinal
        return [
            ErasedEntry(one, removed)
            if one.first_ordinal < erased_below
            and (removed := one.present & ~kept.get(one.first_ordinal, 0))
            else one
            for one in entries
        ]

    async def search(self, run: CompactedRun, earlier: Earlier) -> list[CompactedEntry]:
        """Like `from_first`, but in the given run."""
        low, high = 0, run.blocks
        while low < high:
            middle = (low + high) // 2
            end = self._ends.get((run.ledger_id, middle)) or (await self.block(run, middle))[-1]
            low, high = (middle + 1, high) if earlier(end) else (low, middle)
        if low == run.blocks:
            return []
        return [entry for entry in await self.block(run, low) if not earlier(entry)]

    async def block(self, run: CompactedRun, number: int) -> list[CompactedEntry]:
        """Return the entries of one block."""
        key = (run.ledger_id, number)
        if (found := self._blocks.get(key)) is not None:
            return found
        try:
            found = parse_block(await self.store.read(run.ledger_id, number))
        except LOST as error:  # unlike entries of the log, these cannot be skipped
            raise CorruptRecord(
                f"the compacted messages of {self._log.record.name} are lost ({error}); if the"
                " metadata was restored from a backup, look for their ledger with `magnetar admin"
                " ledgers unclaimed`; to continue without them, truncate the topic"
            ) from error
        self._blocks[key] = found
        if len(self._ends) >= MAX_KNOWN_ENDS or next(iter(self._ends), key)[0] != run.ledger_id:
            self._ends.clear()
        last = found[-1]
        self._ends[key] = StoredEntry(
            last.ledger_id, last.entry_id, last.first_ordinal, last.count, last.append_time_ms, b""
        )
        return found


def _ends_by(ordinal: int, entry: StoredEntry) -> bool:
    return entry.end_ordinal <= ordinal
