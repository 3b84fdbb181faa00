"""The pull consumer of a RocketMQ group, which tells each partition the filters of all (H6)."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, override

from magnetar.concurrency.together import all_done
from magnetar.errors import (
    ConsumerBusy,
    PartitionNotFound,
    SubscriptionNotFound,
    TopicNotFound,
    Unauthorized,
)
from magnetar.message import Message
from magnetar.receiving.pull import PullConsumer
from magnetar.receiving.pull_log import GroupFiltersNeeded, PullLog
from magnetar.topic import TopicName

MAX_LATE_REPORTS: Final = 3
"""How many reports a pull makes after its wait has ended."""
_REFUSALS: Final = (ConsumerBusy, SubscriptionNotFound, TopicNotFound, Unauthorized)

Filters = set[tuple[str, str]]


class GroupPuller(PullConsumer[bytes]):
    """Joins all partitions and reports their members' filters, whenever a partition asks for it."""

    all_topics: Callable[[], Awaitable[Sequence[str]]] | None = None
    """Lists the topics whose partitions take part, if the member takes several in turn."""

    @override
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
        found, others = await self._join(), list[GroupPuller]()
        tried = {self.topic}
        while self.all_topics and (names := sorted({*await self.all_topics()} - tried)):
            tried.update(names)
            for name in names:
                topic = TopicName.parse(name)
                count = partial(self._connections.lookup.count_partitions, topic, must_exist=True)
                other = GroupPuller(self._connections, topic, count, self._options, 0)
                with suppress(*_REFUSALS):  # the member cannot receive from that topic either
                    await other.open(self._connections.clock.monotonic_s())
                    found |= await other._join()
                    others.append(other)
        await self._send(found)
        for other in others:
            with suppress(*_REFUSALS):
                await other._send(found)

    async def _join(self) -> Filters:
        """Join all partitions, and return the filters of their members."""
        found: dict[PullLog, Filters] = {}

        async def join(log: PullLog) -> None:
            found[log] = await log.exchange_filters(())

        # Checked after joining: whoever reports to an even newer partition then finds this member.
        while missing := [log for log in self._logs.values() if log not in found]:
            await all_done(map(join, missing))
            await self._refresh_partitions(0)
        return Filters().union(*found.values())

    async def _send(self, filters: Filters) -> None:
        async def send(log: PullLog) -> None:
            await log.exchange_filters(sorted(filters))

        await all_done(map(send, self._logs.values()))
