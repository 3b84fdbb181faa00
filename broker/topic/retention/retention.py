"""Deletes the ledgers that nobody needs any more (`topic_holds`), once they are past retention.

A size limit deletes a ledger only if the later ones still fill the limit.

Entries after the last durable checkpoint are never deleted, because recovery needs them to rebuild
the deduplication state and the message numbering. Ledgers are first removed from the topic's record
by compare-and-set, and then deleted.

Only closed ledgers can be deleted. To free space, the open ledger is closed early in two cases: it
is idle and fully consumed, or much of it is consumed. An idle ledger that is to be offloaded is
closed at its maximum age.
"""

import math
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import Protocol

from broker.topic.compaction.compactor import Compactor
from broker.topic.log.compacted_log import last_entry_of
from broker.topic.log.topic_log import TopicLog
from broker.topic.rates.tenant_quota import TenantQuota
from broker.topic.retention.future_timestamps import FutureTimestamps
from broker.topic.retention.offloader import Offloader
from broker.topic.retention.owed_keeper import OwedKeeper
from broker.topic.retention.topic_holds import Holds
from broker.topic.topic_state import TopicState
from ledger.position import Position
from magnetar.ids import EntryId
from magnetar.runtime.clock import Clock
from metadata.topics import LedgerInfo
from tenants.policies import UNLIMITED, TopicPolicies
from tenants.timestamps import max_ahead_ms

SMALL_LEDGER_BYTES = 1 << 20
SMALL_LEDGER_IDLE_FACTOR = 15
"""The factor by which the idle time before closing a ledger is extended if the ledger is small.

Without the extension, a quiet topic would need a new ledger for each message.
"""


class RetentionHost(Protocol):
    """The members of `Topic` that `Retention` uses."""

    policies: TopicPolicies
    compactor: Compactor
    holds: Holds
    offloader: Offloader
    owed: OwedKeeper
    tenant_quota: TenantQuota

    async def write_checkpoint(self) -> None:
        """Write a checkpoint, and wait until it is durable."""


class Retention:
    """Rolls over one topic's open ledger, and deletes the ledgers that are no longer needed."""

    def __init__(self, host: RetentionHost, log: TopicLog, state: TopicState, clock: Clock) -> None:
        self._host = host
        self._log = log
        self._state = state
        self._clock = clock
        self.future_timestamps = FutureTimestamps(log)
        self._current_ledger = -1
        self._current_since_ms = 0

    async def apply(self) -> None:
        """Close the open ledger if that will free space soon, then delete the unneeded ledgers."""
        await self._skip_deleted_messages()
        holds = self._host.holds
        consumed, once_copied = holds.log_kept_from(), holds.log_kept_from(once_copied=True)
        if self._is_to_be_rolled(once_copied):
            await self._log.managed.roll()
        if once_copied > consumed or self._host.owed.runs.state.ledgers:
            copied = await self._unretained(once_copied) if once_copied > consumed else []
            await self._host.owed.maintain(await self._end_of(copied[-1]) if copied else 0)
            consumed = holds.log_kept_from()
        gone = await self._unretained(consumed)
        if start := min(self._log.offsets.start, consumed):  # retention does not keep these
            gone = max(gone, await self.deletable(start), key=len)
        if gone and _last_of(gone[-1]) > self._state.checkpoint_position:
            await self._host.write_checkpoint()
        # A seek may have rewound a subscription in the meantime.
        if gone and holds.log_kept_from() >= consumed:
            await self._delete(gone)
        if not self._host.policies.expiry_suspended:
            await self._host.compactor.expire_below(holds.kept_from())

    def possible_deadlines_ms(self) -> Iterator[int]:
        """Yield the times from which the oldest ledger may be deletable."""
        log = self._log
        ledgers = log.managed.record.ledgers
        policies = self._host.policies
        if not ledgers or not ledgers[0].closed_ms or policies.expiry_suspended:
            return
        is_needed = self._host.holds.log_kept_from(once_copied=True) < log.end_ordinal
        if is_needed and len(ledgers) == 1:
            return
        size_bytes = sum(info.size_bytes for info in ledgers[1:])
        is_large = UNLIMITED < policies.retention_bytes <= size_bytes
        if is_large or log.offsets.start >= log.end_ordinal:
            yield ledgers[-1].closed_ms
        if (until_ms := retained_until_ms(ledgers[0], policies)) == math.inf:
            return
        yield max(int(until_ms), ledgers[0].closed_ms)
        if policies.retention_ms and log.offsets.is_indexed:  # timestamps may be ahead
            yield self.future_timestamps.found_ms + int(policies.retention_ms)
            yield int(until_ms) + max_ahead_ms(policies)

    async def _unretained(self, consumed: int) -> list[LedgerInfo]:
        deletable = await self.deletable(consumed)
        return deletable[: await self.count_unretained(deletable, consumed)]

    async def _end_of(self, info: LedgerInfo) -> int:
        return await self._log.ordinal_after(_last_of(info))

    async def _delete(self, gone: Sequence[LedgerInfo]) -> None:
        """Delete these oldest ledgers. A run goes before any message that follows it (C7)."""
        compactor, run = self._host.compactor, self._log.compacted_run
        compacted = [one for one in gone if _last_of(one) <= last_entry_of(run)]
        if len(compacted) == len(gone) or compactor.needed_from is None:
            await self._trim(gone[-1])
        elif compactor.follows_retention and not compactor.is_rewriting:
            async with compactor.truncating(gone[-1].ledger_id):
                await self._trim(gone[-1])
        elif compacted:
            await self._trim(compacted[-1])

    async def _trim(self, last: LedgerInfo) -> None:
        await self._log.managed.trim(Position(last.ledger_id, EntryId(last.entries)))
        self._log.forget_ledgers()

    async def _skip_deleted_messages(self) -> None:
        """Advance any cursor that points at deleted messages, because they can never be
        acknowledged.

        A cursor can point at deleted messages if its subscription was created or rewound while
        ledgers were being deleted.
        """
        if not self._state.subscriptions:
            return
        first = await self._log.first_stored_ordinal()
        if first is None:
            return
        run = self._log.compacted_run
        for subscription in self._state.subscriptions.values():
            # The next consumer of an unused subscription may read the compacted messages.
            if run is None or (subscription.consumers and not subscription.reads_compacted):
                subscription.drop_below(first)
            elif subscription.cursor.floor < (start := min(run.start, first)):
                subscription.drop_below(start)

    # --- rolling

    def open_ledger(self) -> LedgerInfo | None:
        """Return the ledger that is being written, or None if there is none or it is empty."""
        ledgers = self._log.managed.record.ledgers
        last = self._log.last_position
        if ledgers and not ledgers[-1].closed_ms and ledgers[-1].ledger_id == last.ledger_id:
            return ledgers[-1]
        return None

    def _is_to_be_rolled(self, consumed: int) -> bool:
        info = self.open_ledger()
        if info is None:
            return False
        policies, now_ms = self._host.policies, self._clock.wall_ms()
        if self._host.offloader.follows_policy and (
            self._is_old(info, now_ms) or self._host.offloader.is_open_ledger_due(now_ms)
        ):
            return True
        consumed_bytes = self._log.index.bytes_consumed(info, consumed)
        if consumed >= self._log.end_ordinal:
            if self._is_old(info, now_ms):
                return True
            idle_ms = now_ms - self._log.append_time_ms
            small = self._log.managed.bytes_of(info) < SMALL_LEDGER_BYTES
            idle_factor = SMALL_LEDGER_IDLE_FACTOR if small else 1
            if self._log.managed.blocked_reason is not None or self._host.tenant_quota.is_full:
                idle_factor = 0  # space is short, and no producer can append anyway
            if idle_ms >= policies.roll_consumed_idle_ms * idle_factor and (
                self._exceeds(idle_ms, consumed_bytes)
            ):
                return True
        return consumed_bytes >= policies.roll_consumed_bytes and self._exceeds(0, consumed_bytes)

    def _is_old(self, info: LedgerInfo, now_ms: int) -> bool:
        if info.ledger_id != self._current_ledger:
            self._current_ledger, self._current_since_ms = info.ledger_id, now_ms
        return now_ms - self._current_since_ms >= self._host.policies.max_ledger_age_ms

    def _exceeds(self, age_ms: int, size_bytes: int) -> bool:
        """Return whether messages of this age and size exceed the retention time or size."""
        policies = self._host.policies
        if policies.expiry_suspended:
            return False
        return age_ms >= policies.retention_ms or UNLIMITED < policies.retention_bytes < size_bytes

    # --- trimming

    async def deletable(self, consumed: int) -> list[LedgerInfo]:
        """Return the fully consumed closed ledgers at the start of the log, oldest first.

        `consumed` is the ordinal (message number) of the first unconsumed message.
        """
        found: list[LedgerInfo] = []
        ledgers = self._log.managed.record.ledgers
        for info, following in zip_longest(ledgers, ledgers[1:]):
            if info is None or not await self._is_consumed(info, following, consumed):
                break
            found.append(info)
        return found

    async def _is_consumed(
        self, info: LedgerInfo, following: LedgerInfo | None, consumed: int
    ) -> bool:
        if not info.closed_ms or info.entries < 0:
            return False
        if info.entries == 0:
            return True
        if following is None:
            return self._log.end_ordinal <= consumed
        end = await self._log.first_ordinal_of(following.ledger_id)
        return (self._log.end_ordinal if end is None else end) <= consumed

    async def count_unretained(self, deletable: Sequence[LedgerInfo], consumed: int) -> int:
        """Return how many of the oldest consumed ledgers are beyond the retention time or size."""
        policies, log = self._host.policies, self._log.managed
        if policies.expiry_suspended:
            return 0
        now_ms, kept, later_bytes = self._clock.wall_ms(), 0, 0
        if (written := self.open_ledger()) is not None:
            later_bytes = self._log.index.bytes_consumed(written, consumed)
        expired = [one for one in deletable if retained_until_ms(one, policies) <= now_ms]
        first_kept = None
        if expired and policies.retention_ms:
            first_kept = await self.future_timestamps.first_after(
                expired[-1], now_ms - int(policies.retention_ms), max_ahead_ms(policies)
            )
        for info in reversed(deletable):
            is_ahead = first_kept is not None and info.ledger_id >= first_kept
            if (retained_until_ms(info, policies) <= now_ms and not is_ahead) or (
                UNLIMITED < policies.retention_bytes <= later_bytes
            ):
                break
            later_bytes += log.bytes_of(info)
            kept += 1
        return len(deletable) - kept


def retained_until_ms(info: LedgerInfo, policies: TopicPolicies) -> float:
    """Return the time at which retention ends for a ledger's newest message.

    The result is infinity if the retention time is unlimited.
    """
    return (info.last_append_ms or info.closed_ms) + policies.retention_ms


def _last_of(info: LedgerInfo) -> Position:
    return Position(info.ledger_id, EntryId(info.entries - 1))
