"""Publishing from any thread."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import TypeVar

from magnetar.admin.schedule_values import ScheduleOutcome
from magnetar.cluster_names import with_clusters
from magnetar.errors import MagnetarError, ProducerQueueFull
from magnetar.message_id import MessageId
from magnetar.scheduled_id import ScheduledId
from magnetar.sending.partitioned_producer import AnyProducer
from magnetar.sending.ticket import Ticket as AsyncTicket
from magnetar.sending.ticket import Tickets as AsyncTickets
from magnetar.sync.closable import Closable
from magnetar.sync.ticket import Tickets

AnyTicket = TypeVar("AnyTicket", AsyncTicket, AsyncTickets)

_CALLBACKS: set[asyncio.Task[None]] = set()


class Producer(Closable):
    """Publishes to one topic; safe to use from several threads."""

    def __init__(self, producer: AnyProducer) -> None:
        super().__init__()
        self._producer = producer

    @property
    def topic(self) -> str:
        """The topic's full name."""
        return self._producer.topic

    @property
    def producer_name(self) -> str:
        """The name the broker knows it by."""
        return self._producer.producer_name

    @property
    def topic_epoch(self) -> int:
        """See the asynchronous `topic_epoch`."""
        return self._producer.topic_epoch

    @property
    def last_sequence_id(self) -> int:
        """The highest sequence id known to be durable; -1: none."""
        return self._producer.last_sequence_id

    @property
    def acknowledged_messages(self) -> int:
        """How many messages of this producer are durable."""
        return self._producer.acknowledged_messages

    @property
    def pending_bytes(self) -> int:
        """Size of all messages not yet acknowledged."""
        return self._producer.pending_bytes

    @property
    def max_message_size_bytes(self) -> int:
        """The largest batch the topic takes, as it said when the link was opened."""
        return self._producer.max_message_size_bytes

    @property
    def publish_rate(self) -> tuple[int, int]:
        """The messages and bytes per second that a topic or partition accepts; 0: no limit."""
        return self._producer.publish_rate

    @property
    def partitions(self) -> int:
        """How many partitions it publishes to; 0: the topic is not partitioned."""
        return self._producer.partitions

    @property
    def closed(self) -> bool:
        """Nothing can be sent any more."""
        return self._producer.closed

    @property
    def is_connected(self) -> bool:
        """Whether the topic, or every partition, has its link."""
        return self._producer.is_connected

    def send(
        self,
        content: bytes,
        properties: Mapping[str, str] | None = None,
        partition_key: str | None = None,
        ordering_key: str | None = None,
        sequence_id: int | None = None,
        event_timestamp: int | None = None,
        deliver_at: int | None = None,
        deliver_after: timedelta | float | None = None,
        tag: str | None = None,
        time_to_live: timedelta | float | None = None,
        replication_clusters: Sequence[str] | None = None,
    ) -> MessageId | ScheduledId:
        """Publish and wait until the message is durable; see the asynchronous `send`."""
        properties = with_clusters(properties, replication_clusters)

        async def work() -> MessageId | ScheduledId:
            return await (
                await self._queued(
                    lambda: self._producer.send(
                        content,
                        properties,
                        partition_key,
                        ordering_key,
                        sequence_id,
                        event_timestamp,
                        deliver_at,
                        deliver_after,
                        tag,
                        time_to_live,
                    )
                )
            )

        return self._run(work())

    def send_async(
        self,
        content: bytes,
        callback: Callable[[Exception | None, MessageId | ScheduledId | None], object],
        properties: Mapping[str, str] | None = None,
        partition_key: str | None = None,
        ordering_key: str | None = None,
        sequence_id: int | None = None,
        event_timestamp: int | None = None,
        deliver_at: int | None = None,
        deliver_after: timedelta | float | None = None,
        tag: str | None = None,
        time_to_live: timedelta | float | None = None,
        replication_clusters: Sequence[str] | None = None,
    ) -> None:
        """Queue one message; `callback(error, message_id)` runs in the SDK's thread."""
        properties = with_clusters(properties, replication_clusters)

        async def finish(ticket: AsyncTicket) -> None:
            try:
                message_id = await ticket
            except MagnetarError as error:
                callback(error, None)
            else:
                callback(None, message_id)

        async def work() -> None:
            ticket = await self._queued(
                lambda: self._producer.send(
                    content,
                    properties,
                    partition_key,
                    ordering_key,
                    sequence_id,
                    event_timestamp,
                    deliver_at,
                    deliver_after,
                    tag,
                    time_to_live,
                )
            )
            task = asyncio.get_running_loop().create_task(finish(ticket))
            _CALLBACKS.add(task)
            task.add_done_callback(_CALLBACKS.discard)

        self._run(work())

    def send_many(
        self,
        contents: Sequence[bytes],
        properties: Mapping[str, str] | None = None,
        tag: str | None = None,
        time_to_live: timedelta | float | None = None,
        *,
        partition_key: str | None = None,
        ordering_key: str | None = None,
        event_timestamp: int | None = None,
        deliver_at: int | None = None,
        deliver_after: timedelta | float | None = None,
        replication_clusters: Sequence[str] | None = None,
    ) -> Tickets:
        """Queue messages, waiting for room only; `flush` tells whether they are durable, and so
        does the answer's `result`, with their ids."""
        properties = with_clusters(properties, replication_clusters)
        return Tickets(
            self._run(
                self._producer.send_many(
                    contents,
                    properties,
                    tag,
                    time_to_live,
                    partition_key=partition_key,
                    ordering_key=ordering_key,
                    event_timestamp=event_timestamp,
                    deliver_at=deliver_at,
                    deliver_after=deliver_after,
                )
            )
        )

    def send_batch(self, batch: bytes) -> Tickets:
        """Queue a batch encoded elsewhere, waiting for room only; see the asynchronous one."""
        return Tickets(self._run(self._queued(lambda: self._producer.send_batch(batch))))

    def cancel(self, scheduled_id: ScheduledId) -> ScheduleOutcome:
        """Do not deliver what was to be delivered later; see the asynchronous `cancel`."""
        return self._run(self._producer.cancel(scheduled_id))

    def reschedule(
        self,
        scheduled_id: ScheduledId,
        *,
        deliver_at: int | None = None,
        deliver_after: timedelta | float | None = None,
    ) -> ScheduleOutcome:
        """Deliver it at another time; see the asynchronous `reschedule`."""
        return self._run(
            self._producer.reschedule(
                scheduled_id, deliver_at=deliver_at, deliver_after=deliver_after
            )
        )

    def flush(self) -> None:
        """Wait until everything sent is durable; raises the first error among it."""
        self._run(self._producer.flush())

    def close(self) -> None:
        """Flush and end."""
        self._run_close(self._producer.close())

    async def _queued(self, queue: Callable[[], AnyTicket]) -> AnyTicket:
        while True:
            try:
                return queue()
            except ProducerQueueFull:
                await self._producer.ready()
