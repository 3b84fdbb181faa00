"""Reads sorted runs from the bookies, and finds delayed messages by id, key or due time."""

import asyncio
import heapq
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from cachetools import LRUCache

from broker.topic.log.run_store import RunStore
from broker.topic.schedule.runs.blocks import (
    Index,
    MarkBlock,
    Name,
    NameBlock,
    Status,
    decode_footer,
    decode_keys,
    decode_messages,
    decode_names,
    decode_tombstones,
)
from broker.topic.schedule.runs.due import Due
from broker.topic.schedule.runs.keys import KeyBlock, KeyEntry, newest
from broker.topic.schedule.runs.run import SortedRun, block_of, position_after
from magnetar.entry import ScheduleMark, SchedulePlace
from magnetar.ids import LedgerId
from metadata.topics import ScheduleRun

NAME_BLOCKS: Final = 32
"""Number of blocks of the message id index to cache.

Caching helps because consecutive requests often ask for neighbouring ids.
"""


class RunReader:
    """Reads sorted runs of delayed messages from the bookies.

    Every method may raise EntryUnknown (which is worth a retry), EntryNotFound, LedgerNotFound or
    CorruptRecord.
    """

    def __init__(self, store: RunStore) -> None:
        self._store = store
        self._names = LRUCache[tuple[LedgerId, int], NameBlock](NAME_BLOCKS)

    async def open(self, run: ScheduleRun, after: ScheduleMark) -> SortedRun:
        """Open a sorted run, and position its cursors just past the sort key `after`."""
        (footer,) = await self._store.read(run.ledger_id, run.entries - 1, 1, 1)
        opened = SortedRun(run.ledger_id, run.size_bytes, decode_footer(footer), after)
        while not (opened.messages.ready and opened.tombstones.ready):
            for number in opened.messages.wanted(_ALWAYS):
                opened.messages.loaded(number, await self.messages(opened, number))
            for number in opened.tombstones.wanted(_ALWAYS):
                opened.tombstones.loaded(number, await self.tombstones(opened, number))
        return opened

    async def messages(self, run: SortedRun, number: int) -> MarkBlock:
        return decode_messages(await self._entry(run, number))

    async def tombstones(self, run: SortedRun, number: int) -> MarkBlock:
        return decode_tombstones(await self._entry(run, run.first_tombstones + number))

    async def names(self, run: SortedRun, number: int) -> NameBlock:
        key = run.ledger_id, number
        names = self._names.get(key)
        if names is None:
            names = decode_names(await self._entry(run, run.first_names + number))
            self._names[key] = names
        return names

    async def keys(self, run: SortedRun, number: int) -> KeyBlock:
        return decode_keys(await self._entry(run, run.first_keys + number))

    async def find_key(self, runs: Iterable[SortedRun], digest: bytes) -> KeyEntry | None:
        """Return the newest message of a schedule key in these sorted runs, or None."""
        found = [
            (await self.keys(run, number)).find(digest)
            for run in runs
            if (number := run.keys_block_of(digest)) is not None
        ]
        return newest(entry for entry in found if entry is not None)

    async def _entry(self, run: SortedRun, entry_id: int) -> bytes:
        return (await self._store.read(run.ledger_id, entry_id, 1, 1))[0]

    async def find(self, runs: Iterable[SortedRun], place: SchedulePlace) -> Name | None:
        """Return a message's latest index entry in these sorted runs, or None."""
        found = await asyncio.gather(*(self._find(run, place) for run in runs))
        return resolved([name for name in found if name is not None])

    async def _find(self, run: SortedRun, place: SchedulePlace) -> Name | None:
        number = run.names_block_of(place)
        if number is None:
            return None
        return (await self.names(run, number)).find(place)

    async def message(self, runs: Iterable[SortedRun], mark: ScheduleMark) -> Due | None:
        """Return the message with the sort key `mark`, or None if these sorted runs lack it.

        Tombstones are ignored, so the message may have been cancelled.
        """
        before = ScheduleMark(mark.due_ms, mark.sequence - 1)
        for run in runs:
            found = await self.page(run, before, 1, _identity)
            if found and found[0][0] == mark:
                return found[0][1]
        return None

    async def page[T](
        self,
        run: SortedRun,
        after: ScheduleMark,
        limit: int,
        convert: Callable[[ScheduleMark, Due], T],
    ) -> list[tuple[ScheduleMark, T]]:
        """Return at most `limit` messages of a sorted run, starting past the sort key `after`.

        Tombstones are ignored, so cancelled messages are included. Each message is passed through
        `convert`, so that its block need not stay in memory.
        """
        found: list[tuple[ScheduleMark, T]] = []
        index = run.footer.messages
        for number in range(block_of(index, after), len(index)):
            block = await self.messages(run, number)
            view = block.view
            assert view is not None
            for at in range(position_after(block, after), len(block)):
                if len(found) == limit:
                    return found
                mark = ScheduleMark(block.dues_ms[at], block.sequences[at])
                found.append((mark, convert(mark, Due(view, at, None))))
        return found

    async def tombstone_marks(
        self, run: SortedRun, after: ScheduleMark, last: ScheduleMark
    ) -> set[ScheduleMark]:
        """Return the sort keys of a run's tombstones between `after` and `last`.

        Whole blocks are read, so the result may include keys outside that range.
        """
        found: set[ScheduleMark] = set()
        index = run.footer.tombstones
        for number in range(block_of(index, after), len(index)):
            if _first(index, number) > last:
                break
            block = await self.tombstones(run, number)
            found.update(map(ScheduleMark, block.dues_ms, block.sequences, strict=False))
        return found

    async def waiting[T](
        self,
        runs: Sequence[SortedRun],
        after: ScheduleMark,
        limit: int,
        convert: Callable[[ScheduleMark, Due], T],
    ) -> tuple[list[tuple[ScheduleMark, T]], ScheduleMark | None]:
        """List the pending messages in these sorted runs, starting past the sort key `after`.

        At most `limit` messages are read from each run, and each message is passed through
        `convert`. Return the messages in delivery order, and the sort key up to which the list is
        complete. That key is None if all runs were read to the end.
        """
        pages = [await self.page(run, after, limit, convert) for run in runs]
        cut = [page[-1][0] for page in pages if len(page) == limit]
        bound = min(cut, default=None)
        found = list(heapq.merge(*pages, key=lambda one: one[0]))
        if bound is not None:
            found = [one for one in found if one[0] <= bound]
        if found:
            tombstone_marks: set[ScheduleMark] = set()
            for run in runs:
                tombstone_marks |= await self.tombstone_marks(run, after, found[-1][0])
            found = [one for one in found if one[0] not in tombstone_marks]
        return found, bound


_ALWAYS: Final = 2**63 - 1


def _identity(_mark: ScheduleMark, due: Due) -> Due:
    return due


def _first(index: Index, number: int) -> ScheduleMark:
    return ScheduleMark(index.dues_ms[number], index.sequences[number])


def resolved(names: list[Name]) -> Name | None:
    """Return the latest of several index entries for one message."""
    for name in names:
        if name.status is Status.CANCELLED:
            return name
    return max(names, key=lambda name: name.mark.sequence, default=None)
