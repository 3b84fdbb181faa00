"""The pull consumer of a RocketMQ group, which tells each partition the filters of all (H6)."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from magnetar.concurrency.together import all_done
from magnetar.errors import PartitionNotFound
from magnetar.message import Message
from magnetar.receiving.pull import PullConsumer
from magnetar.receiving.pull_log import GroupFiltersNeeded, PullLog

MAX_LATE_REPORTS: Final = 3
"""How many reports a pull makes after its wait has ended."""

Filters = set[tuple[str, str]]


class GroupPuller(PullConsumer[bytes]):
    """Joins all partitions and reports their members' filters, whenever a partition asks for it."""

    async def _pull(self, max_messages: int, wait_millis: int, max_bytes: int) -> list[Message]:
        now_s = self._connections.clock.monotonic_s
        end_s, late_reports = now_s() + wait_millis / 1000, 0
        while late_reports < MAX_LATE_REPORTS:
            with suppress(GroupFiltersNeeded):
                return await super()._pull(max_messages, wait_millis, max_bytes)
            try:
                await self._report()
            except PartitionNotFound:  # a removed partition has drained
                await self._refresh_partitions(0)
            wait_millis = max(0, round((end_s - now_s()) * 1000))
            late_reports += not wait_millis
        return []

    async def _report(self) -> None:
        found: dict[PullLog, Filters] = {}

        async def exchange(log: PullLog, filters: Sequence[tuple[str, str]] = ()) -> None:
            found[log] = await log.exchange_filters(filters)

        # Checked after joining: whoever reports to an even newer partition then finds this member.
        while missing := [log for log in self._logs.values() if log not in found]:
            await all_done(map(exchange, missing))
            await self._refresh_partitions(0)
        filters = sorted(Filters().union(*found.values()))
        await all_done(exchange(log, filters) for log in self._logs.values())
