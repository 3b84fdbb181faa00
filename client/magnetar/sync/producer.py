"""The blocking producer."""

import atexit
import logging
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from contextvars import Context, copy_context
from datetime import datetime, timedelta
from functools import partial
from typing import Any, override
from weakref import WeakKeyDictionary

from magnetar.admin.schedule_values import ScheduleOutcome
from magnetar.cluster_names import with_clusters
from magnetar.errors import AlreadyClosed, MagnetarError, ProducerQueueFull
from magnetar.message_id import MessageId
from magnetar.schedule_key import with_schedule_key
from magnetar.scheduled_id import ScheduledId
from magnetar.schema import Schema
from magnetar.sending.batch import OVERHEAD_BYTES
from magnetar.sending.partitioned_producer import AnyProducer
from magnetar.sending.payloads import payload_of, payloads_of
from magnetar.sending.send_options import options_of
from magnetar.sending.ticket import Ticket as AsyncTicket
from magnetar.sending.ticket import Tickets as AsyncTickets
from magnetar.sync.closable import Closable
from magnetar.sync.loop_thread import THREAD
from magnetar.sync.reservation import Reservation
from magnetar.sync.ticket import Tickets
from magnetar.sync.transaction import Transaction, unwrapped

SendCallback = Callable[[Exception | None, MessageId | ScheduledId | None], object]
_Send = tuple[tuple[Any, ...], int, SendCallback | None, Context | None]
"""The arguments of `send`, the message's size, and the callback with its context."""

_log = logging.getLogger(__name__)
_unflushed: WeakKeyDictionary[AnyProducer, int] = WeakKeyDictionary()
"""The producers that `send_async` has used, each with the id of its process."""


class Producer[Content = bytes](Closable):
    """Publishes messages to a topic. Create it with `Client.create_producer`.

    This is the blocking form of `magnetar.Producer`, whose methods document the arguments and
    exceptions in full. Several threads may use it at once. When the queue is full, the send methods
    wait instead of raising `ProducerQueueFull`.
    """

    def __init__(self, producer: AnyProducer, schema: Schema[Content] | None = None) -> None:
        super().__init__()
        self._schema = schema
        """Applied in the caller's thread, which may change the value after the call."""
        self._producer = producer
        self._reservation = Reservation()
        self._max_message_bytes = self._queued_posted_bytes = 0

    @property
    def topic(self) -> str:
        """The topic's full name."""
        return self._producer.topic

    @property
    def producer_name(self) -> str:
        """The producer's name; the broker assigns one if none was chosen."""
        return self._producer.producer_name

    @property
    def topic_epoch(self) -> int:
        """The epoch of an exclusive producer, or 0; see `magnetar.Producer.topic_epoch`."""
        return self._producer.topic_epoch

    @property
    def last_sequence_id(self) -> int:
        """The highest sequence id known to be durable, or -1 if there is none."""
        return self._producer.last_sequence_id

    @property
    def _last_sequence_ids(self) -> dict[int, int]:
        return self._producer._last_sequence_ids

    @property
    def acknowledged_messages(self) -> int:
        """The number of this producer's messages that are durable."""
        return self._producer.acknowledged_messages

    @property
    def pending_bytes(self) -> int:
        """The size of all messages that are not acknowledged yet, in bytes."""
        posted_bytes = self._reservation.posted_bytes - self._queued_posted_bytes
        return max(posted_bytes, 0) + self._producer.pending_bytes

    @property
    def max_message_size_bytes(self) -> int:
        """The size of the largest message or batch that the topic accepts, in bytes."""
        return self._producer.max_message_size_bytes

    @property
    def publish_rate(self) -> tuple[int, int]:
        """The messages and bytes per second that each partition accepts, where 0 means no limit."""
        return self._producer.publish_rate

    @property
    def partitions(self) -> int:
        """The number of partitions, or 0 if the topic is not partitioned."""
        return self._producer.partitions

    @property
    def closed(self) -> bool:
        """Whether the producer is closed or has ended with an error."""
        return self._producer.closed

    @property
    def is_connected(self) -> bool:
        """Whether the producer is connected to the topic, or to all its partitions."""
        return self._producer.is_connected

    def send(
        self,
        content: Content,
        properties: Mapping[str, str] | None = None,
        partition_key: str | None = None,
        ordering_key: str | None = None,
        sequence_id: int | None = None,
        event_timestamp: int | None = None,
        deliver_at: datetime | int | None = None,
        deliver_after: timedelta | float | None = None,
        tag: str | None = None,
        time_to_live: timedelta | float | None = None,
        replication_clusters: Sequence[str] | None = None,
        *,
        priority: int = 0,
        transaction: Transaction | None = None,
        schedule_key: str | None = None,
    ) -> MessageId | ScheduledId:
        """Publish a message and wait until it is durable.

        See `magnetar.Producer.send` for the arguments.

        Returns:
            The `MessageId`, or a `ScheduledId` for a delayed message.

        Raises:
            InvalidArgument: An argument is invalid, or the message is too large.
            OperationTimeout: The message was not acknowledged within the send timeout. It may or
                may not be stored.
            MagnetarError: The broker refused the message, or the producer has ended.
        """
        properties = with_clusters(properties, replication_clusters)
        properties = with_schedule_key(properties, schedule_key, deliver_at, deliver_after)
        payload = self._payload(content)

        async def work() -> MessageId | ScheduledId:
            return await (
                await self._queued(
                    lambda: self._producer.send(
                        payload,
                        properties=properties,
                        partition_key=partition_key,
                        ordering_key=ordering_key,
                        sequence_id=sequence_id,
                        event_timestamp=event_timestamp,
                        deliver_at=deliver_at,
                        deliver_after=deliver_after,
                        tag=tag,
                        time_to_live=time_to_live,
                        priority=priority,
                        transaction=unwrapped(transaction),
                    )
                )
            )

        return self._run_queuing(work())

    def send_async(
        self,
        content: Content,
        callback: SendCallback | None = None,
        properties: Mapping[str, str] | None = None,
        partition_key: str | None = None,
        ordering_key: str | None = None,
        sequence_id: int | None = None,
        event_timestamp: int | None = None,
        deliver_at: datetime | int | None = None,
        deliver_after: timedelta | float | None = None,
        tag: str | None = None,
        time_to_live: timedelta | float | None = None,
        replication_clusters: Sequence[str] | None = None,
        *,
        priority: int = 0,
        transaction: Transaction | None = None,
        schedule_key: str | None = None,
    ) -> None:
        """Queue a message, waiting only for queue space.

        If given, the callback gets `(None, message_id)` once the message is durable, or
        `(error, None)` if it failed. It runs in the SDK's thread, and must not call blocking
        methods. Without a callback, the next `flush` or `close` raises the error. See
        `magnetar.Producer.send` for the other arguments.

        Raises:
            InvalidArgument: An argument is invalid, or the message is too large.
            MagnetarError: The producer is closed, or has ended with this error.
        """
        if schedule_key is not None:
            properties = with_schedule_key(properties, schedule_key, deliver_at, deliver_after)
        if replication_clusters is not None:
            properties = with_clusters(properties, replication_clusters)
        context = None if callback is None else copy_context()
        others = event_timestamp, deliver_at, deliver_after, tag, time_to_live
        options_bytes = 0
        if properties or (partition_key, ordering_key, *others).count(None) < 7:
            options = options_of(
                self._producer._connections.clock, properties, partition_key, ordering_key, *others
            )
            properties, options_bytes = options.properties, options.size_bytes
        else:
            properties = None  # the caller may fill an empty dict before the message is queued
        payload = self._payload(content)
        arguments = payload, properties, partition_key, ordering_key, sequence_id, *others
        if (
            type(payload) is bytes
            and sequence_id is None
            and transaction is None
            and priority == 0
            and (size := len(payload) + options_bytes) <= self._max_message_bytes
            and self._process == THREAD.process
            and self._producer._end is None
        ):
            size += OVERHEAD_BYTES
            if self._reservation.post(
                size, self._send_posted, (arguments, size, callback, context)
            ):
                return

        async def work() -> int:
            ticket = await self._queued(
                lambda: self._producer.send(
                    *arguments, priority=priority, transaction=unwrapped(transaction)
                )
            )
            self._max_message_bytes = self._producer.max_message_size_bytes
            _unflushed[self._producer] = self._process
            if callback is not None and context is not None:
                ticket.add_done_callback(partial(_report_ticket, callback, context))
            return self._producer._postable_bytes()

        if self._created_before_fork or THREAD.is_current:
            self._run(work())  # raises the error, without the lock of another thread
        with self._reservation.released() as reserve:
            reserve(self._run(work()))

    def _send_posted(self, send: _Send) -> None:
        arguments, size, callback, context = send
        try:
            ticket = self._producer.send(*arguments)
        except MagnetarError as error:  # the producer has ended since, or its limits have changed
            if callback is not None and context is not None:
                _report(callback, context, error, None)
            else:
                self._producer._add_failure(error)
                if isinstance(error, AlreadyClosed):  # no call may follow that could raise it
                    _log.error("%s: a message was not sent: %s", self.topic, error)
        else:
            if callback is not None and context is not None:
                ticket.add_done_callback(partial(_report_ticket, callback, context))
        self._queued_posted_bytes += size

    def send_many(
        self,
        contents: Sequence[Content],
        properties: Mapping[str, str] | None = None,
        tag: str | None = None,
        time_to_live: timedelta | float | None = None,
        *,
        partition_key: str | None = None,
        ordering_key: str | None = None,
        event_timestamp: int | None = None,
        deliver_at: datetime | int | None = None,
        deliver_after: timedelta | float | None = None,
        replication_clusters: Sequence[str] | None = None,
        priority: int = 0,
        transaction: Transaction | None = None,
    ) -> Tickets:
        """Queue several messages, waiting only for queue space.

        See `magnetar.Producer.send_many` for the arguments and exceptions.

        Returns:
            A `Tickets` object. To wait until the messages are durable, call its `result` method or
            the producer's `flush`.
        """
        properties = with_clusters(properties, replication_clusters)
        payloads: Any = contents if self._schema is None else payloads_of(contents, self._schema)
        return Tickets(
            self._run_queuing(
                self._producer.send_many(
                    payloads,
                    properties,
                    tag,
                    time_to_live,
                    partition_key=partition_key,
                    ordering_key=ordering_key,
                    event_timestamp=event_timestamp,
                    deliver_at=deliver_at,
                    deliver_after=deliver_after,
                    priority=priority,
                    transaction=unwrapped(transaction),
                )
            )
        )

    def send_batch(self, batch: bytes) -> Tickets:
        """Queue an encoded batch, waiting only for queue space, and return its `Tickets`.

        See `magnetar.Producer.send_batch` for the arguments and exceptions.
        """
        return Tickets(self._run_queuing(self._queued(lambda: self._producer.send_batch(batch))))

    def cancel(
        self, scheduled_id: ScheduledId | None = None, *, schedule_key: str | None = None
    ) -> ScheduleOutcome:
        """Cancel a delayed message, and return the `ScheduleOutcome`.

        See `magnetar.Producer.cancel` for the arguments and exceptions.
        """
        return self._run(self._producer.cancel(scheduled_id, schedule_key=schedule_key))

    def reschedule(
        self,
        scheduled_id: ScheduledId | None = None,
        *,
        schedule_key: str | None = None,
        deliver_at: datetime | int | None = None,
        deliver_after: timedelta | float | None = None,
    ) -> ScheduleOutcome:
        """Change the delivery time of a delayed message, and return the `ScheduleOutcome`.

        See `magnetar.Producer.reschedule` for the arguments and exceptions.
        """
        return self._run(
            self._producer.reschedule(
                scheduled_id,
                schedule_key=schedule_key,
                deliver_at=deliver_at,
                deliver_after=deliver_after,
            )
        )

    def flush(self) -> None:
        """Wait until all messages sent so far are durable, and raise the first unreported error.

        See `magnetar.Producer.flush`.
        """
        self._run(self._producer.flush())

    @override
    def close(self) -> None:
        """Flush pending messages and close the producer; see `magnetar.Producer.close`."""
        with self._releasing():
            self._run_close(self._producer.close())

    def _payload(self, content: Content) -> Any:
        return content if self._schema is None else payload_of(content, self._schema)

    def _releasing(self) -> AbstractContextManager[object]:
        # In a forked child or the SDK's thread, the call fails anyway, and the lock may be held.
        if self._created_before_fork or THREAD.is_current or sys.is_finalizing():
            return nullcontext()
        return self._reservation.released()

    def _run_queuing[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        with self._releasing():
            return self._run(work)

    async def _queued[AnyTicket: (AsyncTicket, AsyncTickets)](
        self, queue: Callable[[], AnyTicket]
    ) -> AnyTicket:
        while True:
            try:
                return queue()
            except ProducerQueueFull:
                await self._producer.ready()


def _report_ticket(callback: SendCallback, context: Context, ticket: AsyncTicket) -> None:
    try:
        message_id = ticket.result()
    except MagnetarError as error:
        _report(callback, context, error, None)
    else:
        _report(callback, context, None, message_id)


def _report(
    callback: SendCallback,
    context: Context,
    error: MagnetarError | None,
    message_id: MessageId | ScheduledId | None,
) -> None:
    try:
        context.run(callback, error, message_id)
    except SystemExit, KeyboardInterrupt:
        _log.exception("a callback cannot end the program from the SDK's thread")
    except BaseException:
        _log.exception("a callback of send_async failed")


@atexit.register
def _log_unreported() -> None:
    """Log failures that no `flush` or `close` has raised."""
    for producer, process in list(_unflushed.items()):
        if process == THREAD.process and producer._has_unreported_failure:
            _log.error("%s: messages have failed; call flush() to get the error", producer.topic)
