"""Decides when a topic's owed messages are copied, and when their copies are rewritten (T10).

A client that needs only some messages would keep all later ones in the log. So before retention
deletes a ledger, one pass copies what any such client is owed into an *owed run*. A run is
rewritten once half of it is no longer owed, and runs of similar size are merged.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Hashable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from itertools import pairwise
from typing import Final, Protocol

from broker.topic.compaction.compactor import CompactionContext, Compactor
from broker.topic.feature import TopicFeatures
from broker.topic.log.owed_log import OwedLog
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.log.topic_log import TopicLog
from broker.topic.retention.owed import Owed
from broker.topic.retention.owed_copies import OwedCopies, Use, change_runs
from magnetar.errors import MagnetarError
from metadata.compaction import CompactedRun, OwedRuns

MAX_RUNS: Final = 500
"""Bounds the topic's record. With this many runs, owed messages stay in the log."""
MAX_MERGED_BYTES: Final = 1 << 30
SMALL_RUN_BYTES: Final = 256 << 10
PAUSE_FACTOR: Final = 10
"""The pause after asking what is owed, and after reading runs, as a multiple of the time taken."""
EXPIRY_CHECK_MS: Final = 600_000
"""How often a run is read again if its messages have a time to live."""
WAIT_S: Final = 1.0
"""How long retention waits for a copy. After a longer one, its next run deletes the ledgers."""

_log = logging.getLogger(__name__)


class OwedHost(Protocol):
    """The members of `Topic` that `OwedKeeper` uses."""

    closing: bool
    compactor: Compactor
    features: TopicFeatures
    log: TopicLog

    @property
    def name(self) -> str: ...

    async def write_checkpoint(self) -> None: ...

    def owed_changed(self) -> None:
        """Handle a new `OwedKeeper.size_bytes`."""


class OwedKeeper:
    """Keeps the owed runs of one loaded topic. The topic's record holds its durable state."""

    def __init__(self, host: OwedHost, context: CompactionContext) -> None:
        self._host = host
        self._context = context
        self._clock = context.clock
        self.runs = OwedLog(host.log)
        self._task: asyncio.Task[None] | None = None
        self._pauses = 0
        self._next_start_s = self._next_shrink_s = 0.0
        self._uses: dict[int, tuple[Use, Hashable, int]] = {}
        """By ledger id, what is owed of each run, and the version and time of that result."""

    @property
    def is_running(self) -> bool:
        return self._task is not None and not self._task.done()

    @property
    def can_copy(self) -> bool:
        """Whether owed messages may leave the log. Erasure has to find them there."""
        host = self._host
        return (
            host.log.managed.persistent
            and not (host.compactor.erases or host.log.managed.record.compaction.erased_below)
            and len(self.runs.state.runs) < MAX_RUNS
        )

    @property
    def size_bytes(self) -> int:
        """The size of the copied messages that are still owed."""
        return sum(map(self._size_of, self.runs.state.runs))

    def _size_of(self, run: CompactedRun) -> int:
        known = self._uses.get(run.ledger_id)
        return run.size_bytes if known is None else known[0].size_bytes

    async def maintain(self, end: int) -> None:
        """Like `start`, but wait a moment for the result."""
        self.runs.forget()
        if (task := self.start(end)) is not None:
            await asyncio.wait([task], timeout=WAIT_S)

    def start(self, end: int) -> asyncio.Task[None] | None:
        """Start to copy the owed messages below an ordinal, and to free what is no longer owed.

        Do nothing while such work is running, or too soon after it. The caller tries again later.
        """
        host, state, now_s = self._host, self.runs.state, self._clock.monotonic_s()
        if self.is_running or self._pauses or host.closing or now_s < self._next_start_s:
            return None
        if end <= state.below and not state.ledgers:
            return None
        owed = next(filter(None, (one.owed() for one in host.features)), None) or _Nothing()
        self._next_start_s = now_s + PAUSE_FACTOR * (self._clock.monotonic_s() - now_s)
        end = min(end, owed.end, host.log.stable_ordinal)
        outdated = self._outdated(owed)
        if not (self._must_copy(owed, end) or outdated or state.unfinished is not None):
            return None
        self._task = asyncio.create_task(self._run(owed, end, outdated), name="owed messages")
        return self._task

    def _must_copy(self, owed: Owed, end: int) -> bool:
        """Return whether the log below the ordinal `end` must be copied before it is deleted.

        That may find no message to copy. It still records that the log up to `end` is not needed.
        """
        return self.can_copy and max(self.runs.below, owed.next_from(0)) < end

    @property
    def _deletions(self) -> tuple[int, int]:
        return self.runs.start, self._host.log.managed.record.compaction.erased_below

    @staticmethod
    def _version(owed: Owed, run: CompactedRun, deletions: tuple[int, int]) -> Hashable:
        start, erased_below = (min(max(run.start, one), run.horizon) for one in deletions)
        return start, erased_below, owed.version(start, run.horizon)

    def _outdated(self, owed: Owed) -> list[CompactedRun]:
        """Return the runs of which less may be owed than when they were last read."""
        if self._clock.monotonic_s() < self._next_shrink_s:
            return []
        found, old_ms = [], self._clock.wall_ms() - EXPIRY_CHECK_MS
        for run in self.runs.state.runs:
            use, version, time_ms = self._uses.get(run.ledger_id, (Use(0), None, 0))
            has_changed = version != self._version(owed, run, self._deletions)
            if run.horizon <= owed.end and (has_changed or (use.expires and time_ms <= old_ms)):
                found.append(run)
        return found

    async def _run(self, owed: Owed, end: int, outdated: list[CompactedRun]) -> None:
        host, before_bytes = self._host, self.size_bytes
        deletions, now_ms = self._deletions, self._clock.wall_ms()
        copies = OwedCopies(host.log, self.runs, owed, self._context, host.write_checkpoint)
        try:
            await self._drop_unfinished()
            await owed.prepare()
            while self._must_copy(owed, end):
                await copies.copy(max(self.runs.below, self.runs.start), end)
            started_s = self._clock.monotonic_s()
            for run in outdated:
                if (use := await self._shrink(owed, copies, run)) is not None:
                    self._uses[run.ledger_id] = use, self._version(owed, run, deletions), now_ms
            if outdated:
                taken_s = self._clock.monotonic_s() - started_s
                self._next_shrink_s = started_s + PAUSE_FACTOR * taken_s
            while pair := self._mergeable(owed):
                await copies.rewrite(pair)
        except Exception as error:
            _log.warning(
                "%s: copying owed messages failed, and will be tried again: %s",
                host.name,
                error,
                exc_info=not isinstance(error, MagnetarError),
            )
            self._next_start_s = self._clock.monotonic_s() + self._context.limits.compaction_retry_s
            with suppress(MagnetarError):  # the bookies may be full
                await self._drop_unfinished()
        for run, use in copies.written.items():
            self._uses[run.ledger_id] = use, self._version(owed, run, deletions), now_ms
        listed = self.runs.state.ledgers
        self._uses = {key: one for key, one in self._uses.items() if key in listed}
        if self.size_bytes != before_bytes:
            host.owed_changed()

    async def _shrink(self, owed: Owed, copies: OwedCopies, run: CompactedRun) -> Use | None:
        """Delete or rewrite a run, or return what is owed of it if that is more than half."""
        use = Use(0)
        if owed.next_from(max(run.start, self.runs.start)) < run.horizon:
            use = await copies.measure(run)
        if not use.size_bytes:
            await copies.drop(run)
        elif use.has_erased or 2 * use.size_bytes <= run.size_bytes:
            await copies.rewrite([run])
        else:
            return use
        return None

    def _mergeable(self, owed: Owed) -> tuple[CompactedRun, CompactedRun] | None:
        for older, newer in reversed([*pairwise(self.runs.state.runs)]):
            older_bytes, newer_bytes = self._size_of(older), self._size_of(newer)
            is_similar = older_bytes <= max(2 * newer_bytes, SMALL_RUN_BYTES)
            fits = older_bytes + newer_bytes <= MAX_MERGED_BYTES
            if is_similar and fits and newer.horizon <= owed.end:
                return older, newer
        return None

    async def _drop_unfinished(self) -> None:
        if self.runs.state.unfinished is not None:
            await change_runs(self._host.log, lambda now: replace(now, unfinished=None))

    async def drop_below(self, ordinal: int) -> None:
        """Delete the copied messages below an ordinal, although they are owed."""

        def dropped(now: OwedRuns) -> OwedRuns:
            runs = tuple(one for one in now.runs if one.horizon > ordinal)
            return replace(now, runs=runs, start=max(now.start, ordinal))

        if self.runs.state.runs and ordinal > self.runs.state.start:
            await change_runs(self._host.log, dropped)

    @asynccontextmanager
    async def truncating(self, last_ledger: int) -> AsyncIterator[None]:
        """Delete the copies of the log's ledgers up to this one, and copy nothing in the block."""
        self._pauses += 1
        try:
            if self._task is not None and not self._task.done():
                self._task.cancel()
                await asyncio.wait([self._task])
                await change_runs(self._host.log, lambda now: now)  # settles a cancelled write
            await self.drop_below(await self.runs.first_after_ledger(last_ledger))
            yield
        finally:
            self._pauses -= 1

    def close(self) -> None:
        """Stop the work. The next owner continues."""
        if self._task is not None:
            self._task.cancel()


class _Nothing:
    """What is owed when no feature uses the runs, as after a restore that lost its state."""

    end = 1 << 63

    def next_from(self, ordinal: int) -> int:
        return self.end

    def version(self, first: int, end: int) -> Hashable:
        return None

    async def prepare(self) -> None:
        pass

    def mask(self, entry: StoredEntry) -> int:
        return 0
