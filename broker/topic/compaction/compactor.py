"""Compacts one topic on request or by its policy, and continues after a failure or a takeover."""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

from broker.settings import BrokerLimits
from broker.topic.compaction.ages import EXPIRY_STEPS, Ages, expiry_ms
from broker.topic.compaction.rewrite import Expiry, Rewrite
from broker.topic.compaction.survivors import TombstoneRules
from broker.topic.log.compacted_log import last_entry_of
from broker.topic.log.topic_log import TopicLog
from ledger.position import BEFORE_FIRST
from magnetar.admin.topic_values import CompactionStats
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import MagnetarError, NotSupported
from magnetar.runtime.clock import Clock
from metadata.compaction import NOT_COMPACTED, CompactedRun
from tenants.policies import UNLIMITED, TopicPolicies
from tenants.timestamps import max_ahead_ms

MIN_THRESHOLD_BYTES: Final = 64 << 20
"""The default threshold of a compacted topic, unless its run is larger."""

_log = logging.getLogger(__name__)


def threshold_bytes(policies: TopicPolicies, run: CompactedRun | None) -> int:
    """Return the uncompacted size at which a topic is compacted, or 0 for never."""
    if policies.compaction_threshold_bytes or run is None:
        return policies.compaction_threshold_bytes
    if policies.expires_compacted and not policies.compacts:
        return 0  # the run expires before the log that follows it
    return max(MIN_THRESHOLD_BYTES, run.size_bytes)


def dirty_bytes(policies: TopicPolicies, run: CompactedRun | None) -> float:
    """Return the uncompacted size that has `compaction_dirty_percent`, or infinity."""
    percent, clean_bytes = policies.compaction_dirty_percent, run.size_bytes if run else 0
    if not percent or (percent == 100 and clean_bytes):
        return math.inf
    return max(clean_bytes * percent // max(100 - percent, 1), 1)


class CompactorHost(Protocol):
    """The members of `Topic` that `Compactor` uses."""

    policies: TopicPolicies
    log: TopicLog

    @property
    def name(self) -> str: ...

    def refuse_if_closing(self) -> None: ...

    def acknowledged_below(self) -> int:
        """Return the ordinal below which no client or peer needs a message."""

    async def messages_erased(self) -> None:
        """Make dispatch drop the entries that it read before messages were erased (C6)."""


@dataclass(frozen=True, slots=True)
class CompactionContext:
    """What the compactors of one broker share."""

    limits: BrokerLimits
    clock: Clock
    memory: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held for each pass, so that a broker has one table of keys at a time."""


class Compactor:
    """The compaction of one loaded topic. The topic's record holds all of its durable state."""

    __slots__ = (
        "_ages",
        "_context",
        "_error",
        "_host",
        "_is_dispatch_stale",
        "_is_stopped",
        "_lock",
        "_progressed",
        "_retry_s",
        "_task",
        "_waits_for_lag",
    )

    def __init__(self, host: CompactorHost, context: CompactionContext) -> None:
        self._host = host
        self._context = context
        self._task: asyncio.Task[None] | None = None
        self._progressed = Waiters()
        self._lock = asyncio.Lock()
        self._is_stopped = False
        self._is_dispatch_stale = False
        """Whether dispatch may still have messages in memory that were erased since."""
        self._error: str | None = None
        """Why the last attempt failed. Empty if it succeeded, and None if there was none."""
        self._retry_s = 0.0
        self._ages: Ages | None = None
        self._waits_for_lag = False
        """Whether the requested messages are still younger than `compaction_min_lag_ms`."""

    @property
    def ages(self) -> Ages:
        """The cached times of the oldest entries, created on first use."""
        if self._ages is None:
            self._ages = Ages(self._host.log)
        return self._ages

    @property
    def is_running(self) -> bool:
        return self._task is not None

    @property
    def is_rewriting(self) -> bool:
        """Like `is_running`, but False while it only checks whether the minimum lag has passed."""
        return self._task is not None and not self._waits_for_lag

    @property
    def has_policy(self) -> bool:
        """Whether the topic is persistent, and its policies ask for compaction."""
        host = self._host
        return host.policies.compacts and host.log.managed.persistent

    @property
    def follows_retention(self) -> bool:
        """Whether retention deletes this topic's messages, compacted or not (C7)."""
        return self._host.policies.expires_compacted

    @property
    def erases(self) -> bool:
        """Whether no reader may get what compaction has removed (C6)."""
        return self._host.policies.compaction_max_lag_ms > 0

    @property
    def needed_from(self) -> int | None:
        """The ordinal from which the log is still to be compacted (C5), or None."""
        state = self._host.log.managed.record.compaction
        if state.run is not None:
            return state.run.horizon
        return 0 if state.target or self.has_policy else None

    def _uncompacted_bytes(self) -> int:
        log = self._host.log
        return log.index.bytes_from(0 if log.compacted_run is None else log.compacted_run.horizon)

    def stats(self) -> CompactionStats | None:
        """Return the statistics, or None if the topic has no run, policy, request or attempt."""
        if self.needed_from is None and self._error is None:
            return None
        state = self._host.log.managed.record.compaction
        if self._error:
            status = "ERROR"
        elif state.target and not self._waits_for_lag:
            status = "RUNNING"
        else:
            status = "NOT_RUN" if state.run is None and self._error is None else "SUCCESS"
        uncompacted = 0 if self.needed_from is None else self._uncompacted_bytes()
        stats = CompactionStats(status, self._error or "", uncompacted_bytes=uncompacted)
        if (run := state.run) is None:
            return stats
        return replace(
            stats,
            messages=run.messages,
            storage_bytes=run.size_bytes,
            compacted_ms=run.compacted_ms,
        )

    async def request(self) -> None:
        """Durably note that all messages so far are to be compacted, and start the work.

        Messages younger than `compaction_min_lag_ms` are left out. If that leaves none for the
        first compaction, the oldest entry stays requested, so that retention keeps the values.
        Raises NotSupported, NotOwner or LedgerFenced.
        """
        host, log = self._host, self._host.log
        host.refuse_if_closing()
        if not log.managed.persistent:
            raise NotSupported(f"cannot compact {host.name}: it is not persistent")
        end = await self._compactable_end()
        if log.compacted_run is None and end < log.stable_ordinal:
            end = min(max(end, await log.ordinal_after(BEFORE_FIRST) + 1), log.stable_ordinal)
        await self._request(end)

    async def _compactable_end(self) -> int:
        log, lag_ms = self._host.log, self._host.policies.compaction_min_lag_ms
        if not lag_ms:
            return log.stable_ordinal
        end = log.stable_ordinal  # first, because the search may not see later messages
        young = await log.before_time(self._context.clock.wall_ms() - lag_ms + 1)
        return min(end, await log.ordinal_after(young))

    async def _request(self, end: int) -> None:
        await self._host.log.compacted_blocks.store.change(
            lambda now: (
                now
                if now.run is not None and now.run.horizon >= end
                else replace(now, target=max(now.target, end))
            )
        )
        self._error, self._retry_s, self._waits_for_lag = "", 0.0, False
        self.resume()

    def resume(self, expiry: Expiry | None = None) -> None:
        """Start the given expiry and any requested compaction in the background.

        Do nothing while other work is running, or before the retry time after a failure.
        """
        state = self._host.log.managed.record.compaction
        if self._task is not None or self._is_stopped or self._lock.locked():
            return
        is_due = self._context.clock.monotonic_s() >= self._retry_s
        if is_due and (state.target or state.unfinished is not None or expiry):
            self._task = asyncio.get_running_loop().create_task(
                self._run(expiry), name="compaction"
            )

    async def maintain(self) -> None:
        """Apply the policy, or retry a failed compaction."""
        log = self._host.log
        if self.needed_from is not None:
            log.compacted_blocks.forget()
            await self._erase()
            if not log.managed.record.compaction.target and (end := await self._due_end()):
                await self._request(end)
        self.resume()

    def possible_deadlines_ms(self) -> Iterator[int]:
        """Yield the times at which a compaction, or an expiry of compacted messages, may be due."""
        if self.needed_from is None:
            return
        record = self._host.log.managed.record
        policies = self._host.policies
        run = record.compaction.run
        oldest_uncompacted_ms, oldest_compacted_ms = self.ages.last_read()
        yield 0
        last = last_entry_of(run)
        uncompacted = [
            info
            for info in record.ledgers
            if info.entries > 0
            and (info.ledger_id, info.entries - 1) > (last.ledger_id, last.entry_id)
        ]
        if uncompacted:
            size_bytes = sum(info.size_bytes for info in uncompacted)
            closed_ms = uncompacted[-1].closed_ms
            min_lag_ms = policies.compaction_min_lag_ms
            if 0 < threshold_bytes(policies, run) <= size_bytes:
                yield closed_ms + min_lag_ms
            if dirty_bytes(policies, run) <= size_bytes:
                yield closed_ms + min_lag_ms
                yield closed_ms + policies.max_ledger_age_ms
            if policies.compaction_max_lag_ms:
                lag_ms = max(policies.compaction_max_lag_ms, min_lag_ms)
                yield oldest_uncompacted_ms + lag_ms
        age_ms = expiry_ms(policies)
        expires = policies.expires_compacted and not policies.expiry_suspended
        if run is not None and expires and age_ms != math.inf:
            yield (oldest_compacted_ms or run.compacted_ms) + int(age_ms)
            yield run.compacted_ms + int(age_ms)

    async def _due_end(self) -> int:
        """Return the ordinal up to which the policies want the log compacted now, or 0."""
        log, policies = self._host.log, self._host.policies
        run, now_ms = log.compacted_run, self._context.clock.wall_ms()
        threshold, dirty = threshold_bytes(policies, run) or math.inf, dirty_bytes(policies, run)
        is_old = False
        if (self.erases or dirty < math.inf) and (oldest_ms := await self.ages.uncompacted_ms()):
            is_old = self.erases and now_ms - oldest_ms >= policies.compaction_max_lag_ms
            is_closed = now_ms - oldest_ms >= policies.max_ledger_age_ms
            threshold = min(threshold, max(dirty, 0 if is_closed else policies.max_ledger_bytes))
        if not (is_old or threshold <= self._uncompacted_bytes()):
            return 0
        end = await self._compactable_end()
        size_bytes = self._uncompacted_bytes() - log.index.bytes_from(end)
        return end if end > (self.needed_from or 0) and (is_old or size_bytes >= threshold) else 0

    async def _erase(self) -> None:
        """With a maximum lag, hide from all readers what the run lacks (C6)."""
        state = self._host.log.managed.record.compaction
        if self.erases and state.run is not None and state.erased_below < state.run.horizon:
            await self._host.log.compacted_blocks.store.change(
                lambda now: replace(now, erased_below=now.run.horizon) if now.run else now
            )
            self._is_dispatch_stale = True
        if self._is_dispatch_stale:
            self._is_dispatch_stale = False
            try:
                await self._host.messages_erased()
            except BaseException:
                self._is_dispatch_stale = True
                raise

    async def expire_below(self, consumed: int) -> None:
        """Start to remove the compacted messages that are past their retention, if that is due.

        Those from the ordinal `consumed` on stay, and so do those that are still in the log.
        """
        log, policies = self._host.log, self._host.policies
        if (run := log.compacted_run) is None or not self.follows_retention:
            return
        needed_from = min(consumed, await log.first_stored_ordinal() or 0)
        if (oldest := await self.ages.compacted()) is None or oldest.end_ordinal > needed_from:
            return
        now_ms, kept_bytes, is_large = self._context.clock.wall_ms(), math.inf, False
        if (limit := policies.retention_bytes) != UNLIMITED:
            later_bytes = log.index.bytes_from(run.horizon) - log.index.bytes_from(consumed)
            kept_bytes = limit - max(later_bytes, 0)
            is_large = run.size_bytes > kept_bytes + limit // EXPIRY_STEPS
        if (
            oldest.end_ordinal <= log.offsets.start
            or now_ms - oldest.append_time_ms >= expiry_ms(policies)
            or is_large
        ):
            until_ms = now_ms - policies.retention_ms
            ahead_ms = max_ahead_ms(policies) if log.offsets.is_indexed else 0
            self.resume(Expiry(run, needed_from, log.offsets.start, until_ms, kept_bytes, ahead_ms))

    async def _run(self, expiry: Expiry | None) -> None:
        host, context = self._host, self._context
        rewrite = Rewrite(host.log, context.limits, context.clock)
        try:
            # This also waits for a trim that retention began before the request.
            await self._drop_unfinished()
            if expiry is not None:
                await rewrite.expire(expiry)
                self._error = "" if host.log.compacted_run else None
            while target := host.log.managed.record.compaction.target:
                has_lag = host.policies.compaction_min_lag_ms > 0
                self._waits_for_lag = has_lag and await self._compactable_end() < target
                if self._waits_for_lag:
                    break
                async with context.memory:
                    await rewrite.advance(target, self._tombstone_rules)
                self._progressed.wake()
                await self._erase()
                self._error = ""
        except Exception as error:
            _log.warning(
                "%s: compaction failed, and will be tried again: %s",
                host.name,
                error,
                exc_info=not isinstance(error, MagnetarError),
            )
            self._error = str(error) or repr(error)
            self._retry_s = context.clock.monotonic_s() + context.limits.compaction_retry_s
            with suppress(MagnetarError):  # the bookies may be full
                await self._drop_unfinished()
        finally:
            self._task = None
            self._progressed.wake()

    def _tombstone_rules(self) -> TombstoneRules:
        return TombstoneRules(
            self._context.clock.wall_ms(),
            self._host.policies.tombstone_retention_ms,
            self._host.acknowledged_below(),
            self.erases,
        )

    async def _drop_unfinished(self) -> None:
        store = self._host.log.compacted_blocks.store
        await store.change(lambda now: replace(now, unfinished=None))

    @asynccontextmanager
    async def truncating(self, last_ledger: int) -> AsyncIterator[None]:
        """Remove the messages up to this ledger from the run, and compact nothing in the block."""
        log, context = self._host.log, self._context
        rewrite = Rewrite(log, context.limits, context.clock)
        try:
            async with self._lock:
                await self.interrupt()
                if log.managed.record.compaction != NOT_COMPACTED:
                    await self._drop_unfinished()  # settles a write that was cancelled
                    await rewrite.drop_through(last_ledger)
                self._error, self._retry_s = None, 0.0
                yield
                await rewrite.end_erasure()
        finally:
            self.resume()

    async def interrupt(self) -> None:
        """Cancel the running pass, and wait until it has ended."""
        if (task := self._task) is not None:
            task.cancel()
            await asyncio.wait([task])
            if self._task is task:  # it was cancelled before it started
                self._task = None
                self._progressed.wake()

    async def until_first_run(self) -> None:
        """Wait until the log has a compacted run, or no compaction is running."""
        while self._host.log.compacted_run is None and self.is_running and not self._is_stopped:
            await self._progressed.wait()

    def close(self) -> None:
        """Stop for good. The next owner continues."""
        self._is_stopped = True
        self._progressed.wake()
        if self._task is not None:
            self._task.cancel()
