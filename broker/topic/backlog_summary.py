"""Finds the age of each subscription's backlog, and sums up a topic that is being unloaded."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from broker.log.topic_log import TopicLog
from broker.subscriptions.subscription import Subscription
from magnetar.errors import MagnetarError
from metadata.unloaded_state import Backlog, UnloadedState

READ_TIMEOUT_S: Final = 0.5
"""How long to read from the log to find ages. The ages that are still missing stay unknown."""
STORED_BYTES: Final = 64 << 10
"""The approximate limit on the list of backlogs in a topic's record."""
BACKLOG_BYTES: Final = 32
"""The approximate size of one item in that list, without the subscription's name."""


class BacklogSummary:
    def __init__(self, log: TopicLog, subscriptions: Callable[[], Iterable[Subscription]]) -> None:
        self._log = log
        self._subscriptions = subscriptions
        self._oldest: dict[str, tuple[int, int]] = {}
        """The offset and append time of each backlog's oldest message, when it was last read."""

    async def read_ages(self) -> None:
        """Read the oldest message of each backlog whose start has moved, largest backlog first."""
        times_ms = dict(self._oldest.values())
        floors = {one.name: one.cursor.floor for one in self._with_backlog()}
        if not times_ms.keys() >= {*floors.values()}:
            with suppress(MagnetarError, TimeoutError):
                async with asyncio.timeout(READ_TIMEOUT_S):
                    for floor in floors.values():
                        if floor not in times_ms:
                            times_ms[floor] = await self._time_ms(floor)
        self._oldest = {name: (at, times_ms[at]) for name, at in floors.items() if at in times_ms}

    async def _time_ms(self, ordinal: int) -> int:
        entry = await self._log.next_readable(await self._log.before_ordinal(ordinal))
        return 0 if entry is None else entry.append_time_ms

    def oldest_ms(self, subscription: Subscription) -> int:
        """Return when the backlog's oldest message was stored, as of the last `read_ages`, or 0."""
        known = self._oldest.get(subscription.name)
        return known[1] if known and subscription.backlog_messages else 0

    def unloaded_state(self) -> UnloadedState:
        """Return the topic's size and backlogs, without I/O."""
        managed, behind = self._log.managed, self._with_backlog()
        backlogs, bytes_left = [], STORED_BYTES
        for one in behind:
            bytes_left -= len(one.name.encode()) + BACKLOG_BYTES
            if bytes_left < 0:
                break
            floor, oldest_ms = self._oldest.get(one.name, (-1, 0))
            if floor != one.cursor.floor:
                oldest_ms = self._log.append_time_ms  # the backlog is at least this old
            backlogs.append(Backlog(one.name, one.backlog_messages, oldest_ms))
        floor = min((one.cursor.floor for one in behind), default=self._log.end_ordinal)
        return UnloadedState(
            managed.owner.epoch,
            managed.size_bytes,
            sum(one.durable for one in self._subscriptions()),
            sum(one.backlog_messages for one in behind),
            self._log.index.bytes_from(floor),
            tuple(backlogs),
        )

    def _with_backlog(self) -> list[Subscription]:
        behind = (one for one in self._subscriptions() if one.backlog_messages and not one.deleted)
        return sorted(behind, key=lambda one: -one.backlog_messages)
