"""Reads several sorted runs as one sorted stream, to merge them."""

import heapq
from collections.abc import AsyncIterator, Sequence

from broker.topic.schedule.runs.blocks import MarkBlock, Name
from broker.topic.schedule.runs.due import Due
from broker.topic.schedule.runs.keys import KeyBlock, KeyEntry
from broker.topic.schedule.runs.reader import RunReader, resolved
from broker.topic.schedule.runs.run import SortedRun, block_of, position_after
from magnetar.entry import ScheduleMark
from magnetar.runtime.clock import yield_to_loop


class _Scan:
    """Iterates over a sorted run's messages or tombstones, starting past the sort key `after`."""

    def __init__(
        self, reader: RunReader, run: SortedRun, after: ScheduleMark, tombstones: bool
    ) -> None:
        self._reader = reader
        self._run = run
        self._after = after
        self._tombstones = tombstones
        index = run.footer.tombstones if tombstones else run.footer.messages
        self._blocks = iter(range(block_of(index, after), len(index)))
        self._at = 0
        self.block: MarkBlock | None = None

    async def next(self) -> tuple[int, int] | None:
        """Advance to the next message or tombstone, and return its sort key, or None at the end.

        When scanning messages, read the current message from the `due` property.
        """
        self._at += 1
        while self.block is None or self._at >= len(self.block):
            number = next(self._blocks, None)
            if number is None:
                return None
            read = self._reader.tombstones if self._tombstones else self._reader.messages
            self.block = await read(self._run, number)
            self._at = position_after(self.block, self._after)
        return self.block.dues_ms[self._at], self.block.sequences[self._at]

    @property
    def due(self) -> Due:
        assert self.block is not None and self.block.view is not None
        return Due(self.block.view, self._at, None)


async def _merged(
    reader: RunReader, runs: Sequence[SortedRun], after: ScheduleMark, tombstones: bool
) -> AsyncIterator[tuple[ScheduleMark, _Scan]]:
    heap: list[tuple[int, int, int, _Scan]] = []
    for number, run in enumerate(runs):
        scan = _Scan(reader, run, after, tombstones)
        if (mark := await scan.next()) is not None:
            heap.append((*mark, number, scan))
    heapq.heapify(heap)
    while heap:
        due_ms, sequence, number, scan = heap[0]
        yield ScheduleMark(due_ms, sequence), scan
        if (mark := await scan.next()) is not None:
            heapq.heapreplace(heap, (*mark, number, scan))
        else:
            heapq.heappop(heap)


async def messages_and_tombstones(
    reader: RunReader, runs: Sequence[SortedRun], after: ScheduleMark
) -> AsyncIterator[tuple[ScheduleMark, Due | None]]:
    """Yield the runs' messages and tombstones with sort keys after `after`, in order.

    A tombstone is yielded with None as its message. If both a message and its tombstone are
    present, neither is yielded.
    """
    tombstones = _merged(reader, runs, after, tombstones=True)
    tombstone = await anext(tombstones, None)
    async for mark, scan in _merged(reader, runs, after, tombstones=False):
        while tombstone is not None and tombstone[0] < mark:
            yield tombstone[0], None
            tombstone = await _beyond(tombstones, tombstone[0])
        if tombstone is not None and tombstone[0] == mark:
            tombstone = await _beyond(tombstones, mark)
        else:
            yield mark, scan.due
    while tombstone is not None:
        yield tombstone[0], None
        tombstone = await _beyond(tombstones, tombstone[0])


async def _beyond(
    tombstones: AsyncIterator[tuple[ScheduleMark, _Scan]], mark: ScheduleMark
) -> tuple[ScheduleMark, _Scan] | None:
    """Return the next tombstone after the sort key `mark`, skipping duplicates."""
    async for tombstone in tombstones:
        if tombstone[0] > mark:
            return tombstone
    return None


async def names(reader: RunReader, runs: Sequence[SortedRun]) -> AsyncIterator[Name]:
    """Yield the latest index entry of each message in the sorted runs, ordered by message id."""
    heap: list[tuple[Name, int, AsyncIterator[Name]]] = []
    for number, run in enumerate(runs):
        stream = _names_of(reader, run)
        if (name := await anext(stream, None)) is not None:
            heap.append((name, number, stream))
    heapq.heapify(heap)
    same: list[Name] = []
    while heap:
        name, number, stream = heap[0]
        if same and name.place != same[0].place:
            newest = resolved(same)
            assert newest is not None
            yield newest
            same = []
        same.append(name)
        if (following := await anext(stream, None)) is not None:
            heapq.heapreplace(heap, (following, number, stream))
        else:
            heapq.heappop(heap)
    newest = resolved(same)
    if newest is not None:
        yield newest


async def keys(reader: RunReader, runs: Sequence[SortedRun]) -> AsyncIterator[KeyEntry]:
    """Yield the newest entry of each schedule key in the sorted runs, ordered by digest."""
    heap: list[tuple[bytes, int, KeyEntry, AsyncIterator[KeyEntry]]] = []

    async def push_next(stream: AsyncIterator[KeyEntry]) -> None:
        if (entry := await anext(stream, None)) is not None:
            heapq.heappush(heap, (entry.digest, -entry.mark.sequence, entry, stream))

    for run in runs:
        await push_next(_keys_of(reader, run))
    before = b""
    while heap:
        digest, _, entry, stream = heapq.heappop(heap)
        if digest != before:
            yield entry
        before = digest
        await push_next(stream)


class KeySearch:
    """Looks up keys in one sorted run. In the order of their digests, it reads no block twice."""

    def __init__(self, reader: RunReader, run: SortedRun) -> None:
        self.run = run
        self._reader = reader
        self._number = -1
        self._block = KeyBlock(b"")

    async def has_older(self, entry: KeyEntry) -> bool:
        """Return whether the run lists an earlier message with the key of `entry`."""
        index = self.run.footer.keys
        if index is None or index.lowest_sequence > entry.mark.sequence:
            return False
        if (number := index.block_of(entry.digest)) is None:
            return False
        if number != self._number:
            self._block, self._number = await self._reader.keys(self.run, number), number
        found = self._block.find(entry.digest)
        return found is not None and found.mark.sequence < entry.mark.sequence


async def _keys_of(reader: RunReader, run: SortedRun) -> AsyncIterator[KeyEntry]:
    for number in range(len(run.footer.keys.firsts) if run.footer.keys else 0):
        for entry in await reader.keys(run, number):
            yield entry
        await yield_to_loop()


async def _names_of(reader: RunReader, run: SortedRun) -> AsyncIterator[Name]:
    for number in range(len(run.footer.names)):
        for name in await reader.names(run, number):
            yield name
