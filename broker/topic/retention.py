"""Deletes ledgers that are consumed by all durable subscriptions and are past their retention.

A topic without subscriptions keeps messages as its retention policy allows. If it has no retention
policy either, only its backlog quota limits its size. Compaction counts as a subscription that has
consumed the compacted messages. A consumer group keeps messages only if there is no retention.

Entries after the last durable checkpoint are never deleted, because recovery needs them to rebuild
the deduplication state and the message numbering. Ledgers are first removed from the topic's record
by compare-and-set, and then deleted.

Only closed ledgers can be deleted. To free space, the open ledger is closed early in two cases: it
is idle and fully consumed, or much of it is consumed.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest
from typing import Protocol

from broker.compaction.compactor import Compactor
from broker.log.topic_log import TopicLog
from broker.replication.topic_replication import TopicReplication
from broker.topic.backlog_quota import BacklogQuota
from broker.topic.topic_state import TopicState
from ledger.position import Position
from magnetar.ids import EntryId
from magnetar.runtime.clock import Clock
from metadata.topics import LedgerInfo
from tenants.policies import UNLIMITED, BacklogQuotaPolicy, TopicPolicies

SMALL_LEDGER_BYTES = 1 << 20
SMALL_LEDGER_IDLE_FACTOR = 15
"""The factor by which the idle time before closing a ledger is extended if the ledger is small.

Without the extension, a quiet topic would need a new ledger for each message.
"""


class RetentionHost(Protocol):
    """The members of `Topic` that `Retention` uses."""

    policies: TopicPolicies
    quota: BacklogQuota
    compactor: Compactor
    replication: TopicReplication

    async def write_checkpoint(self) -> None:
        """Write a checkpoint, and wait until it is durable."""


class Retention:
    """Rolls over one topic's open ledger, and deletes the ledgers that are no longer needed."""

    def __init__(self, host: RetentionHost, log: TopicLog, state: TopicState, clock: Clock) -> None:
        self._host = host
        self._log = log
        self._state = state
        self._clock = clock
        self._current_ledger = -1
        self._current_since_ms = 0

    async def apply(self) -> None:
        """Close the open ledger if that will free space soon, then delete the unneeded ledgers."""
        await self._skip_deleted_messages()
        consumed = self.consumed_ordinal()
        if consumed is None:
            return
        if self._is_to_be_rolled(consumed):
            await self._log.managed.roll()
        deletable = await self.deletable(consumed)
        gone = deletable[: self.count_unretained(deletable)]
        if start := min(self._log.offsets.start, consumed):  # retention does not keep these
            gone = max(gone, await self.deletable(start), key=len)
        if not gone:
            return
        keep_from = Position(gone[-1].ledger_id, EntryId(gone[-1].entries))
        if _last_of(gone[-1]) > self._state.checkpoint_position:
            await self._host.write_checkpoint()
        if self._still_consumed(consumed):
            await self._log.managed.trim(keep_from)
            self._log.forget_ledgers()

    def _still_consumed(self, ordinal: int) -> bool:
        """Return whether all messages below `ordinal` are still consumed.

        A seek may have rewound a subscription in the meantime.
        """
        consumed = self.consumed_ordinal()
        return consumed is not None and consumed >= ordinal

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
        is_compacted = self._log.compacted_run is not None
        for subscription in self._state.subscriptions.values():
            # The next consumer of an unused subscription may read the compacted messages.
            if not is_compacted or (subscription.consumers and not subscription.reads_compacted):
                subscription.drop_below(first)

    def consumed_ordinal(self) -> int | None:
        """Return the ordinal (message number) below which all messages are consumed and replicated.

        Return None if no message may be deleted.
        """
        consumed, start = self._consumed_here(), self._log.offsets.start
        if not any(one.durable for one in self._state.subscriptions.values()):
            consumed = max(consumed or 0, start) or consumed
        if consumed is None:
            return None
        consumed = min([consumed, *(max(one, start) for one in self.group_floors().values())])
        if self._state.mqtt is not None:
            consumed = min(
                consumed, max(self._state.mqtt.floor, start, self._host.quota.evicted_below)
            )
        if (uncompacted := self._host.compactor.needed_from) is not None:
            consumed = min(consumed, uncompacted)
        consumed = min(consumed, self._log.transactions.open_from)
        return self._log.gaps.skip(min([consumed, *self._host.replication.floors().values()]))

    def group_floors(self) -> dict[str, int]:
        """Return the committed offsets of the consumer groups that keep messages (K6)."""
        policies = self._host.policies
        if (
            policies.retention_ms
            or policies.backlog_quota_policy is BacklogQuotaPolicy.EVICT_OLDEST
        ):
            return {}
        return {name: one.offset for name, one in self._log.offsets.groups.items()}

    def _consumed_here(self) -> int | None:
        floors = [one.durable_floor for one in self._state.subscriptions.values() if one.durable]
        if floors:
            return min(floors)
        if self._host.policies.expires_unsubscribed or self._host.compactor.has_policy:
            return self._log.end_ordinal
        return self._host.quota.evicted_below or None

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
        if consumed >= self._log.end_ordinal:
            if self._is_old(info, now_ms):
                return True
            idle_ms = now_ms - self._log.append_time_ms
            small = self._log.managed.bytes_of(info) < SMALL_LEDGER_BYTES
            idle_factor = SMALL_LEDGER_IDLE_FACTOR if small else 1
            if self._log.managed.blocked_reason is not None:
                idle_factor = 0  # the bookies may be full, and no producer can append anyway
            if idle_ms >= policies.roll_consumed_idle_ms * idle_factor and (
                self._exceeds(idle_ms, consumed)
            ):
                return True
        consumed_bytes = self._log.index.bytes_consumed(info, consumed)
        return consumed_bytes >= policies.roll_consumed_bytes and self._exceeds(0, consumed)

    def _is_old(self, info: LedgerInfo, now_ms: int) -> bool:
        if info.ledger_id != self._current_ledger:
            self._current_ledger, self._current_since_ms = info.ledger_id, now_ms
        return now_ms - self._current_since_ms >= self._host.policies.max_ledger_age_ms

    def _exceeds(self, age_ms: int, consumed: int) -> bool:
        """Return whether consumed messages exceed the retention time or the retention size.

        `age_ms` is the age of the messages. `consumed` is the ordinal (message number) of the first
        unconsumed message.
        """
        policies = self._host.policies
        if age_ms >= policies.retention_ms:
            return True
        return policies.retention_bytes != UNLIMITED and (
            self._consumed_bytes(consumed) > policies.retention_bytes
        )

    def _consumed_bytes(self, consumed: int) -> int:
        return self._log.managed.size_bytes - self._log.index.bytes_from(consumed)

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

    def count_unretained(self, deletable: Sequence[LedgerInfo]) -> int:
        """Return how many of the oldest consumed ledgers are beyond the retention time or size."""
        policies, log = self._host.policies, self._log.managed
        now_ms, kept, size_bytes = self._clock.wall_ms(), 0, 0
        for info in reversed(deletable):
            size_bytes += log.bytes_of(info)
            if retained_until_ms(info, policies) <= now_ms or (
                policies.retention_bytes != UNLIMITED and size_bytes > policies.retention_bytes
            ):
                break
            kept += 1
        return len(deletable) - kept


def retained_until_ms(info: LedgerInfo, policies: TopicPolicies) -> float:
    """Return the time at which retention ends for a ledger's newest message.

    The result is infinity if the retention time is unlimited.
    """
    return (info.last_append_ms or info.closed_ms) + policies.retention_ms


def _last_of(info: LedgerInfo) -> Position:
    return Position(info.ledger_id, EntryId(info.entries - 1))
