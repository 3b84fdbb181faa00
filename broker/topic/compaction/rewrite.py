"""Writes a new compacted run from the old one and the log entries that follow it."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import replace
from typing import Final, NamedTuple

from broker.settings import BrokerLimits
from broker.topic.compaction.survivors import Survivors, TombstoneRules
from broker.topic.log.compacted_entry import BLOCK_VERSION, CompactedEntry
from broker.topic.log.compacted_log import last_entry_of
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from ledger.position import Position
from ledger.run_writer import SequentialWriter
from magnetar.errors import ConnectionFailed
from magnetar.ids import LedgerId
from magnetar.runtime.clock import Clock, yield_to_loop
from metadata.compaction import CompactedRun, Compaction

READ_ENTRIES: Final = 500
READ_BYTES: Final = 1 << 20
TURN_MESSAGES: Final = 1_000
"""After this many messages, compaction yields to the event loop. An entry counts as 20 more."""


class Expiry(NamedTuple):
    """Which of a run's oldest entries retention removes (C7)."""

    run: CompactedRun
    needed_from: int
    """The ordinal from which all entries stay."""
    deleted_below: int
    """The start offset that a client has set."""
    until_ms: float
    """The append time up to which entries are expired."""
    kept_bytes: float
    """The size that the run may keep under the policy `retention_bytes`."""
    max_ahead_ms: int = 0
    """How much later than its append time an entry expires, if it has such a timestamp."""


class RunFigures:
    """Collects the description of a run from its entries, in their order."""

    def __init__(self, start: int) -> None:
        self._start = self.end = start
        self._messages = 0
        self._last_entry: tuple[int, ...] = ()
        self._last_value: tuple[int, ...] = ()

    def add(self, entry: CompactedEntry) -> None:
        """Count the run's next entry."""
        self.end = entry.end_ordinal
        self._last_entry = (entry.ledger_id, entry.entry_id)
        if values := entry.kept & ~entry.tombstones:
            self._messages += values.bit_count()
            self._last_value = (*self._last_entry, values.bit_length() - 1)

    def run(self, ledger_id: LedgerId, blocks: int, size_bytes: int, time_ms: int) -> CompactedRun:
        """Return the metadata of a run that has the added entries."""
        return CompactedRun(
            ledger_id=ledger_id,
            blocks=blocks,
            size_bytes=size_bytes,
            messages=self._messages,
            start=self._start,
            horizon=self.end,
            last_entry=self._last_entry,
            last_value=self._last_value,
            compacted_ms=time_ms,
        )


async def write_run(
    writer: SequentialWriter,
    start: int,
    entries: AsyncIterator[CompactedEntry],
    block_bytes: int,
    clock: Clock,
) -> CompactedRun:
    """Write entries in blocks, close the ledger, and return its description."""
    try:
        figures, block = RunFigures(start), bytearray()
        async for entry in entries:
            entry.since = figures.end
            figures.add(entry)
            block += entry.encode()
            if len(block) >= block_bytes:
                await writer.write(BLOCK_VERSION + block)
                block.clear()
        if block:
            await writer.write(BLOCK_VERSION + block)
        await writer.close()
    except BaseException:
        writer.abandon("the compaction was interrupted")
        raise
    return figures.run(writer.ledger_id, writer.entries, writer.size_bytes, clock.wall_ms())


class Rewrite:
    """Replaces a topic's run. Only one method may run at a time, and each may raise any error of
    reading and writing ledgers.
    """

    def __init__(self, log: TopicLog, limits: BrokerLimits, clock: Clock) -> None:
        self._log = log
        self._limits = limits
        self._clock = clock
        self._turn_left = TURN_MESSAGES

    async def advance(self, target: int, rules: Callable[[], TombstoneRules]) -> None:
        """Make one pass: move the horizon towards `target`, as far as memory allows."""
        log, old = self._log, self._log.compacted_run
        after = last_entry_of(old)
        first = await log.read(after, 1, 1)
        if not first or first[0].first_ordinal >= target:  # deleted before the first compaction
            await log.compacted_blocks.store.change(lambda now: _reached(now, target))
            return
        start, target = next(log.gaps.outside(first[0].first_ordinal, target))  # ends at a gap
        keys = max(min(self._limits.compaction_keys, target - start), first[0].count)
        salt = repr(self._clock.monotonic_s()).encode()[-16:]
        marks = {log.gaps.end_before(mark.ordinal) for mark in log.layout_marks}
        survivors = Survivors(start, keys, salt, marks, rules(), log.recipients.addressed)
        async with aclosing(self._log_entries(after, start, target)) as entries:
            async for entry in entries:
                if not survivors.scan(entry):
                    break
        new = self._log_entries(after, start, survivors.horizon)
        kept = _kept(survivors, self._run_entries(old), new)
        start = start if old is None else old.start
        await self._replace(start, kept, lambda: not survivors.has_due_tombstones)
        if survivors.has_due_tombstones:
            again = Survivors(survivors.horizon, 1, salt, marks, rules(), log.recipients.addressed)
            await self._replace(start, _kept(again, self._run_entries(log.compacted_run)))

    async def drop_through(self, ledger_id: int) -> None:
        """Remove the messages of the log's ledgers up to this one from the run."""
        blocks, old = self._log.compacted_blocks, self._log.compacted_run
        if old is None or old.last_entry[0] <= ledger_id:
            await blocks.store.change(lambda now: replace(now, run=None, unfinished=None))
            await self.end_erasure()
            return

        first = await blocks.from_first(lambda entry: entry.ledger_id <= ledger_id)
        await self._keep_from(old, first[0].first_ordinal)

    async def end_erasure(self) -> None:
        """Forget the erasure of a dropped run, once the log has none of its messages (C6)."""
        state = self._log.managed.record.compaction
        if state.run is not None or not state.erased_below:
            return
        if state.erased_below <= (await self._log.first_stored_ordinal() or 0):
            await self._log.compacted_blocks.store.change(lambda now: replace(now, erased_below=0))

    async def expire(self, expiry: Expiry) -> None:
        """Remove the oldest entries from the run, as far as they are past their retention."""
        if (old := expiry.run) != self._log.compacted_run:
            return
        start, left_bytes = old.start, old.size_bytes - old.blocks * len(BLOCK_VERSION)
        async with aclosing(self._run_entries(old)) as entries:
            async for entry in entries:
                left_bytes -= len(entry.encode())
                from_ms = entry.retained_from_ms(expiry.max_ahead_ms, expiry.deleted_below)
                if entry.end_ordinal > expiry.needed_from or not (
                    entry.end_ordinal <= expiry.deleted_below
                    or from_ms <= expiry.until_ms
                    or left_bytes >= expiry.kept_bytes
                ):
                    break
                start = entry.end_ordinal
        if start == old.horizon:
            await self.drop_through(old.last_entry[0])
        elif start > old.start:
            await self._keep_from(old, start)

    async def _keep_from(self, old: CompactedRun, start: int) -> None:
        async def later() -> AsyncIterator[CompactedEntry]:
            async for entry in self._run_entries(old):
                if entry.first_ordinal >= start:
                    yield entry.without(0)  # a copy, since readers share the original

        await self._replace(start, later())

    async def _replace(
        self,
        start: int,
        entries: AsyncIterator[CompactedEntry],
        is_final: Callable[[], bool] = lambda: True,
    ) -> None:
        store = self._log.compacted_blocks.store
        writer = await store.begin(lambda now, ledger_id: replace(now, unfinished=ledger_id))
        block_bytes = self._limits.compaction_block_bytes
        run = await write_run(writer, start, entries, block_bytes, self._clock)
        reached = run.horizon if is_final() else 0
        await store.change(lambda now: _reached(replace(now, run=run, unfinished=None), reached))

    async def _run_entries(self, run: CompactedRun | None) -> AsyncGenerator[CompactedEntry]:
        if run is not None:
            for number in range(run.blocks):
                for entry in await self._log.compacted_blocks.block(run, number):
                    yield entry
                    await self._pace(entry.kept.bit_count())

    async def _log_entries(
        self, after: Position, start: int, end: int
    ) -> AsyncGenerator[StoredEntry]:
        while start < end:
            entries = await self._log.read(after, READ_ENTRIES, READ_BYTES)
            if not entries or entries[0].first_ordinal != start:
                raise ConnectionFailed(f"message {start} was deleted during the compaction")
            for entry in entries:
                yield entry
                after, start = entry.position, entry.end_ordinal
                if start >= end:
                    return
                await self._pace(entry.count)

    async def _pace(self, messages: int) -> None:
        self._turn_left -= messages + 20
        if self._turn_left <= 0:
            self._turn_left = TURN_MESSAGES
            await yield_to_loop()


async def _kept(
    survivors: Survivors, *sources: AsyncIterator[StoredEntry]
) -> AsyncIterator[CompactedEntry]:
    for source in sources:
        async for entry in source:
            if (survivor := survivors.keep(entry)) is not None:
                yield survivor


def _reached(compaction: Compaction, ordinal: int) -> Compaction:
    return replace(compaction, target=0) if compaction.target <= ordinal else compaction
