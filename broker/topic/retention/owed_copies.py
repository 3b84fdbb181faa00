"""Writes a topic's owed runs: copies owed messages out of the log, and rewrites the copies."""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from broker.topic.compaction.compactor import CompactionContext
from broker.topic.compaction.rewrite import write_run
from broker.topic.compaction.survivors import reduced
from broker.topic.log.compacted_entry import CompactedEntry
from broker.topic.log.holes import LOST
from broker.topic.log.owed_log import OwedLog
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from broker.topic.retention.owed import Owed
from ledger.position import Position
from magnetar.ids import LedgerId
from magnetar.runtime.clock import yield_to_loop
from metadata.compaction import CompactedRun, Compaction, OwedRuns

BLOCK_BYTES: Final = 64 << 10
"""Smaller than compaction's blocks, because a client often reads one message of a block."""
COPY_BYTES: Final = 256 << 20
"""After this many bytes a copy ends, so that the log's ledgers can go before more is written."""
READ_ENTRIES: Final = 500
READ_BYTES: Final = 256 << 10
SEEK_MESSAGES: Final = 1_000
"""If this many messages in a row are not owed, the next one is searched instead of read to."""
TURN_MESSAGES: Final = 500
"""After this many messages, the work yields to the event loop. An entry counts as 10 more."""

_log = logging.getLogger(__name__)


class Use(NamedTuple):
    """What is still owed of a run."""

    size_bytes: int
    expires: bool = False
    """Whether any of it may have a time to live."""
    has_erased: bool = False


async def change_runs(log: TopicLog, change: Callable[[OwedRuns], OwedRuns]) -> None:
    """Change the list of owed runs, and delete the ledgers that it then no longer has."""
    await log.compacted_blocks.store.change(lambda now: replace(now, owed=change(now.owed)))


class OwedCopies:
    """Works with one result of `TopicFeature.owed`. Methods raise any error of ledgers."""

    def __init__(
        self,
        log: TopicLog,
        runs: OwedLog,
        owed: Owed,
        context: CompactionContext,
        write_checkpoint: Callable[[], Awaitable[None]],
    ) -> None:
        self._log = log
        self._runs = runs
        self._owed = owed
        self._clock = context.clock
        self._block_bytes = min(context.limits.compaction_block_bytes, BLOCK_BYTES)
        self._write_checkpoint = write_checkpoint
        self.written: dict[CompactedRun, Use] = {}
        """The runs that it has written, all of which is owed."""
        self._copied_below = 0
        self._turn_left = TURN_MESSAGES

    async def copy(self, first: int, end: int) -> None:
        """Copy the owed messages of this range, or of its first part, into a new run."""
        run = await self._write(first, self._from_log(first, end))
        await self._replace((), run, self._copied_below)

    async def rewrite(self, runs: Sequence[CompactedRun]) -> None:
        """Replace adjacent runs by one that has only what is still owed."""
        await self._replace(runs, await self._write(runs[0].start, self._from_runs(runs)))

    async def measure(self, run: CompactedRun) -> Use:
        """Read a run, and return how much of it is still owed."""
        all_bytes, owed_bytes, expires, has_erased = 0, 0, False, False
        for number in range(run.blocks):
            stored = await self._runs.block(run, number)
            for one, left in zip(stored, await self._runs.without_erased(stored), strict=True):
                all_bytes += len(one.body)
                has_erased |= left.kept != one.kept
                if (kept := await self._owed_part(left)) is not None:
                    owed_bytes += len(kept.body)
                    expires |= kept.expires
        return Use(-(-run.size_bytes * owed_bytes // max(all_bytes, 1)), expires, has_erased)

    async def drop(self, run: CompactedRun) -> None:
        await self._replace([run], None)

    async def _replace(
        self, old: Sequence[CompactedRun], new: CompactedRun | None, below: int = 0
    ) -> None:
        def replaced(now: OwedRuns) -> OwedRuns:
            runs = [one for one in now.runs if one not in old and one != new]
            runs = sorted(filter(None, [*runs, new]), key=lambda one: one.horizon)
            return OwedRuns(tuple(runs), now.start, max(now.below, below))

        await self._write_checkpoint()  # the next owner must not be owed more than this one (T10)
        await change_runs(self._log, replaced)

    async def _write(
        self, start: int, entries: AsyncIterator[CompactedEntry]
    ) -> CompactedRun | None:
        if (first := await anext(entries, None)) is None:
            return None

        expires = first.expires

        async def all_entries() -> AsyncIterator[CompactedEntry]:
            nonlocal expires
            yield first
            async for one in entries:
                expires |= one.expires
                yield one

        def listed(now: Compaction, ledger_id: LedgerId) -> Compaction:
            return replace(now, owed=replace(now.owed, unfinished=ledger_id))

        writer = await self._log.compacted_blocks.store.begin(listed)
        run = await write_run(writer, start, all_entries(), self._block_bytes, self._clock)
        self.written[run] = Use(run.size_bytes, expires)
        return run

    async def _from_runs(self, runs: Sequence[CompactedRun]) -> AsyncIterator[CompactedEntry]:
        for run in runs:
            for number in range(run.blocks):
                for entry in await self._runs.without_erased(await self._runs.block(run, number)):
                    if (kept := await self._owed_part(entry)) is not None:
                        yield kept

    async def _from_log(self, ordinal: int, end: int) -> AsyncIterator[CompactedEntry]:
        after, size_bytes = None, 0
        while (wanted := self._owed.next_from(ordinal)) < end:
            if after is None or wanted - ordinal >= SEEK_MESSAGES:
                after = await self._log.before_ordinal(wanted)
            if not (entries := await self._read(after)):
                break
            for entry in entries:
                if entry.first_ordinal < end and (kept := await self._owed_part(entry)):
                    size_bytes += len(kept.body)
                    yield kept
            after, ordinal = entries[-1].position, entries[-1].end_ordinal
            if size_bytes >= COPY_BYTES:
                end = min(end, ordinal)
        self._copied_below = end

    async def _read(self, after: Position) -> list[StoredEntry]:
        try:
            return await self._log.read(after, READ_ENTRIES, READ_BYTES)
        except LOST as error:
            hole = await self._log.hole_after(after, error)
            if hole.first.ledger_id >= self._log.gaps.restored_below:
                raise
            name = self._log.managed.record.name
            _log.warning("%s: owed messages were deleted since the backup: %s", name, hole)
            return [] if hole.following is None else [hole.following]

    async def _owed_part(self, entry: StoredEntry) -> CompactedEntry | None:
        self._turn_left -= entry.present.bit_count() + 10
        if self._turn_left <= 0:
            self._turn_left = TURN_MESSAGES
            await yield_to_loop()
        deleted = min(max(self._runs.start - entry.first_ordinal, 0), entry.count)
        if not (kept := (entry.present & self._owed.mask(entry)) >> deleted << deleted):
            return None
        return CompactedEntry(entry, *reduced(entry, kept), kept, 0, self._clock.wall_ms())
