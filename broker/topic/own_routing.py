"""Stores in a partition's record when a producer last chose that partition itself.

Such a producer prevents automatic resizes for a day, whichever broker owns the partition by then.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from broker.topic.log.topic_log import TopicLog
from broker.topic.publishing.publishing import Publishing
from ledger.managed_log import ManagedLog
from magnetar.errors import LedgerFenced
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName
from tenants.partition_range import partition_range
from tenants.policies import TopicPolicies

STEP_MS: Final = 3_600_000
"""The stored time is this far ahead, so that producers cause at most one write in this period."""


class OwnRouting:
    """Keeps the stored time at or after the last use, with at most one task."""

    __slots__ = ("_clock", "_is_closed", "_log", "_policies", "_publishing", "_task")

    def __init__(
        self,
        log: TopicLog,
        publishing: Publishing,
        policies: Callable[[], TopicPolicies],
        clock: Clock,
    ) -> None:
        self._log = log
        self._publishing = publishing
        self._policies = policies
        self._is_closed = False
        self._clock = clock
        self._task: asyncio.Task[None] | None = None

    @property
    def last_ms(self) -> int:
        """The time of the last use, which may be up to `STEP_MS` too late, or 0."""
        publishing = self._publishing
        is_connected = any(one.chooses_partition for one in publishing.producers.values())
        seen_ms = self._clock.wall_ms() if is_connected else publishing.own_routing_ended_ms
        return max(seen_ms, self._log.managed.record.own_routing_ms)

    def producer_opened(self) -> None:
        """Start to store a use. Without the policy, that can wait for the next maintenance."""
        is_resizable = partition_range(self._policies().auto_resize_partitions).highest > 0
        if is_resizable and self._task is None and not self._is_closed:
            self._task = asyncio.create_task(self._run(), name="own routing")

    async def store(self) -> None:
        """Write the time, if the stored one is too early. Raises LedgerFenced."""
        log = self._log.managed
        if not isinstance(log, ManagedLog) or TopicName.parse(log.record.name).partition < 0:
            return
        if (last_ms := self.last_ms) > log.record.own_routing_ms:
            await log.update_record(
                lambda record: replace(record, own_routing_ms=last_ms + STEP_MS)
            )

    def close(self) -> None:
        self._is_closed = True
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        try:
            with suppress(LedgerFenced):  # the producer opens again at the next owner
                await self.store()
        finally:
            self._task = None
