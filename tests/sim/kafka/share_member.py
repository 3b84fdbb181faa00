"""A member of a share group that sends exactly what a test says, over any connection."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from broker.protocols.kafka.messages import shares
from magnetar.entry import kafka
from tests.sim.kafka.batches import records_in, whole_batches

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
CLOSING = LEAVING = -1


class ShareMember:
    """Uses one topic. `call` sends a request and returns its response."""

    def __init__(self, call: Callable[[Any], Awaitable[Any]], name: str, group: str = "g") -> None:
        self.call, self.name, self.group = call, name, group
        self.epoch = self.session_epoch = 0
        self.topic_id, self.indexes = b"", [0]

    async def heartbeat(self, *topics: str):
        request = shares.ShareGroupHeartbeatRequest(
            self.group, self.name, self.epoch, None, topics or None
        )
        response = await self.call(request)
        if not response.error:
            self.epoch = max(response.epoch, 0)
        for one in response.assignment.topics if response.assignment else ():
            self.topic_id, self.indexes = one.topic_id, [*one.indexes]
        return response

    async def leave(self):
        self.epoch = LEAVING
        return await self.heartbeat()

    async def fetch(self, wait_ms: int = 0, outcomes: Mapping[int, int] | None = None, **fields):
        """Fetch from all partitions, after acknowledging `outcomes` in the first."""
        limits = {"min_bytes": 1, "max_bytes": 1 << 20, "max_records": 500, "batch_size": 500}
        request = shares.ShareFetchRequest(
            *(self.group, self.name, self.session_epoch, wait_ms),
            topics=self._topics(self.indexes, outcomes or {}),
            **limits | fields,
        )
        return self._counted(await self.call(request))

    async def acknowledge(self, outcomes: Mapping[int, int], index: int = 0) -> int:
        """Send the type of each offset, and return the error code."""
        request = shares.ShareAcknowledgeRequest(
            *(self.group, self.name, self.session_epoch, RENEW in outcomes.values()),
            self._topics([index], outcomes),
        )
        response = self._counted(await self.call(request))
        return response.error or response.topics[0].partitions[0].error

    async def close_session(self) -> int:
        self.session_epoch = 0
        request = shares.ShareAcknowledgeRequest(self.group, self.name, CLOSING)
        return (await self.call(request)).error

    def _counted(self, response):
        self.session_epoch += not response.error
        return response

    def _topics(self, indexes: list[int], outcomes: Mapping[int, int]) -> list[shares.ShareTopic]:
        batches = [shares.AcknowledgementBatch(at, at, [x]) for at, x in sorted(outcomes.items())]
        partitions = [shares.SharePartition(x, batches * (x == indexes[0])) for x in indexes]
        return [shares.ShareTopic(self.topic_id, partitions)]


def partitions_in(response: shares.ShareFetchResponse) -> list[shares.AcquiredPartition]:
    return [one for topic in response.topics for one in topic.partitions]


def values_in(partition: shares.AcquiredPartition) -> dict[int, bytes | None]:
    """Return the values by offset, also of the records that are not acquired."""
    batches = whole_batches(partition.records)
    with_data = (x for x in batches if not kafka.header_of(x).attributes & kafka.CONTROL)
    return {one.offset: one.value for batch in with_data for one in records_in(batch)}


def acquired_in(partition: shares.AcquiredPartition) -> dict[int, tuple[bytes | None, int]]:
    """Return the value and the delivery count of each acquired offset. A gap raises KeyError."""
    values = values_in(partition)
    return {
        at: (values[at], one.deliveries)
        for one in partition.acquired
        for at in range(one.first, one.last + 1)
    }
