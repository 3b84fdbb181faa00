"""Decides when a topic's state is written as a snapshot, so that loading it stays cheap (M20).

A snapshot is normally one more entry of the open state ledger, which needs no metadata and delays
no acknowledgement. *Compaction* writes it to a new ledger instead, and deletes the old ones.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from broker.settings import BrokerLimits
from broker.topic.log.topic_log import TopicLog
from ledger.state_snapshot import (
    BYTES_PER_RECORD,
    MAX_SNAPSHOT_BYTES,
    NEW_LEDGER_FACTOR,
    replay_cost,
)

MAX_GROWTH: Final = 4
"""A replay may cost this many times as much as that of the last snapshot."""
MIN_GAIN: Final = 2
"""A snapshot is appended only if it makes a replay this many times cheaper."""


class Snapshots:
    """The snapshots of one topic. `encode` returns its whole state as encoded records."""

    def __init__(
        self, log: TopicLog, limits: BrokerLimits, encode: Callable[[], list[bytes]]
    ) -> None:
        self._log = log
        self._limits = limits
        self._encode = encode
        self._min_cost = limits.state_snapshot_records * BYTES_PER_RECORD
        self._max_cost = max(self._min_cost, MAX_GROWTH * log.managed.state.recovered_snapshot_cost)
        self._last_bytes = 0
        self._is_running = False
        self._is_scheduled = False
        self._is_compacting = False

    def start(self) -> None:
        """Call this once the topic has loaded. An earlier snapshot would lack some state."""
        self._is_running = True
        self.check()

    def stop(self) -> None:
        """Call this before the topic's parts begin to close."""
        self._is_running = False

    def check(self) -> None:
        """Append a snapshot soon, if one is due. The caller may be in the middle of a change."""
        is_due = self._log.managed.state.replay_cost > self._max_cost
        if is_due and not self._is_scheduled and self._can_append:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._append)

    @property
    def _can_append(self) -> bool:
        return (
            self._is_running and not self._is_compacting and self._last_bytes <= MAX_SNAPSHOT_BYTES
        )

    def _append(self) -> None:
        self._is_scheduled = False
        if not self._can_append:
            return
        state = self._log.managed.state
        records = self._take()
        if state.replay_cost < MIN_GAIN * replay_cost(records):
            return
        if self._last_bytes <= MAX_SNAPSHOT_BYTES:
            state.append_snapshot(records)

    def _take(self) -> list[bytes]:
        records = self._encode()
        self._last_bytes = sum(map(len, records))
        self._max_cost = max(self._min_cost, MAX_GROWTH * replay_cost(records))
        return records

    @property
    def compaction_is_due(self) -> bool:
        max_cost = max(self._max_cost, NEW_LEDGER_FACTOR * self._min_cost)
        if self._log.managed.state.replay_cost > max_cost and not self._is_scheduled:
            return True
        return self.outgrew(self._limits.state_compaction_bytes)

    def outgrew(self, size_bytes: int) -> bool:
        """Return whether there are too many state ledgers, or their total size is too large.

        The size is too large if it exceeds both `size_bytes` and `MAX_GROWTH` snapshots.
        """
        log = self._log.managed
        if len(log.record.state_ledgers) > self._limits.state_ledgers:
            return True
        return log.state.size_bytes > max(size_bytes, MAX_GROWTH * self._last_bytes)

    async def compact(self) -> None:
        """Replace the state ledgers with a new one that begins with a snapshot."""
        if self._is_compacting:
            return
        self._is_compacting = True
        try:
            await self._log.managed.state.compact(self._take())
        finally:
            self._is_compacting = False
        self.check()
