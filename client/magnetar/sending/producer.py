"""A producer: `send()` only queues; a task keeps the connection and sends what was queued."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any, NoReturn

from magnetar import request_id
from magnetar.admin.schedule_values import ScheduleOutcome
from magnetar.cluster_names import with_clusters
from magnetar.concurrency.closable import Closable, in_own_loop
from magnetar.concurrency.waiters import Waiters
from magnetar.enums import ProducerAccessMode
from magnetar.errors import (
    AlreadyClosed,
    ConnectionFailed,
    InvalidArgument,
    InvalidFrame,
    MagnetarError,
    NotEnoughBookies,
    OperationTimeout,
    ProducerBusy,
    ProducerQueueFull,
    SequenceOverlap,
)
from magnetar.links.connection import PRODUCE, Connections, Stream
from magnetar.links.reconnecting_link import ReconnectingLink
from magnetar.scheduled_id import ScheduledId
from magnetar.sending.batch import Batch, Options, StoredPart
from magnetar.sending.failures import Failures
from magnetar.sending.producer_core import ProducerCore, reason_suffix
from magnetar.sending.send_options import options_of
from magnetar.sending.ticket import Ticket, Tickets, notify_waiters, settled
from magnetar.sending.topic_schedule import TopicSchedule
from magnetar.topic import TopicName
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.errors import RETRYABLE, to_exception
from magnetar.wire.frames import encode_batches

_log = logging.getLogger(__name__)


class Producer(ReconnectingLink, Closable):
    """Publishes to one topic. Create it with `Client.create_producer`, and use it in the same event
    loop as the client."""

    _kind = "producer"
    _retryable_errors = (*RETRYABLE, SequenceOverlap)
    _cancellation_note = "; what was not acknowledged by then may or may not be stored"

    def __init__(
        self,
        connections: Connections,
        topic: TopicName,
        core: ProducerCore,
        properties: Mapping[str, str],
        access_mode: ProducerAccessMode = ProducerAccessMode.Shared,
    ) -> None:
        super().__init__(connections)
        self._topic = topic
        self._partition = topic.partition
        self._core = core
        self._chosen_name = core.producer_name
        self._schedule = TopicSchedule(connections, topic.full)
        self._properties = dict(properties)
        self._access_mode = access_mode
        self._topic_epoch = 0
        self._topic_partitions = self._first_partitions = 0
        """See `partitions` and `first_partitions` in the protocol."""
        self._busy: ProducerBusy | None = None
        """Why the broker refused the last attempt to reconnect."""
        self._held_up: NotEnoughBookies | None = None
        """Why the broker cannot store messages at the moment."""
        self._space_waiters = Waiters()
        self._failures = Failures()
        self._close_requested = self._close_sent = False
        self.on_settled: Callable[[], None] | None = None
        """Called when messages were settled, so that there may be room in the queue."""

    # What it is.

    @property
    def topic(self) -> str:
        """The topic's full name."""
        return self._topic.full

    @property
    def producer_name(self) -> str:
        """The producer's name; the broker assigns one if none was chosen."""
        return self._core.producer_name

    @property
    def topic_epoch(self) -> int:
        """The epoch of an exclusive producer, higher than that of every earlier one; 0 for a shared
        producer."""
        return self._topic_epoch

    @property
    def last_sequence_id(self) -> int:
        """The highest sequence id known to be durable; -1: none."""
        return self._core.last_sequence_id

    @property
    def acknowledged_messages(self) -> int:
        """How many messages of this producer are durable."""
        return self._core.acknowledged_messages

    @property
    def max_message_size_bytes(self) -> int:
        """The largest batch that the topic accepts."""
        return self._core.max_message_bytes

    @property
    def publish_rate(self) -> tuple[int, int]:
        """The messages and bytes per second that the topic accepts; 0: no limit."""
        return self._core.publish_rate

    @property
    def pending_bytes(self) -> int:
        """Size of all messages not yet acknowledged."""
        return self._core.pending_bytes

    @property
    def partitions(self) -> int:
        """Always 0, because the topic is not partitioned; see `PartitionedProducer.partitions`."""
        return 0

    @property
    def _has_unreported_failure(self) -> bool:
        return self._failures.first is not None

    # What it does.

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
    ) -> Ticket:
        """Queue one message and return immediately; await the ticket to wait until it is durable.

        Consumers may ask for messages by `tag` and by `properties`.
        `event_timestamp` and `deliver_at` are in milliseconds since the epoch, `deliver_after` and
        `time_to_live` are a timedelta or seconds, counted by the broker. A message to be delivered
        later is kept by the topic's schedule until then, and its ticket gives a ScheduledId; one
        that waited for its `time_to_live`, from when the topic has it, goes to no consumer.
        Of the clusters of a replicated topic, only the `replication_clusters` get the message;
        `[]` keeps it in this one.

        Raises ProducerQueueFull (then `await ready()`), MessageTooLarge, InvalidArgument,
        AlreadyClosed, or the error that ended this producer.
        """
        if replication_clusters is not None:
            properties = with_clusters(properties, replication_clusters)
        if self._end is not None:
            raise self._end
        if type(content) is not bytes:
            content = as_bytes(content)
        options = None
        if (
            properties
            or partition_key is not None
            or ordering_key is not None
            or event_timestamp is not None
            or deliver_at is not None
            or deliver_after is not None
            or tag is not None
            or time_to_live is not None
        ):
            options = options_of(
                self._connections.clock,
                properties,
                partition_key,
                ordering_key,
                event_timestamp,
                deliver_at,
                deliver_after,
                tag,
                time_to_live,
            )
        if self._waker is not None:
            self._connections.enter()
        batch = self._core.add(content, options, sequence_id)
        if self._waker is not None and not self._core.joined:
            self._wake()
        return Ticket(batch, len(batch.payloads) - 1, self._partition)

    async def ready(self) -> None:
        """Wait until `send()` has room for the message it refused; raises the error that ended this
        producer."""
        while not self._core.has_space:
            if self._end is not None:
                raise self._end
            await self._space_waiters.wait()

    async def send_many(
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
        """Queue messages, waiting for room if needed; await the result to get their ids.

        The other arguments are those of `send`, and apply to each message.
        """
        properties = with_clusters(properties, replication_clusters)
        self._connections.enter()
        if set(map(type, contents)) - {bytes}:
            contents = [as_bytes(content) for content in contents]
        parts: list[tuple[Batch, int, int]] = []
        if (
            properties
            or tag is not None
            or time_to_live is not None
            or partition_key is not None
            or ordering_key is not None
            or event_timestamp is not None
            or deliver_at is not None
            or deliver_after is not None
        ):
            options = options_of(
                self._connections.clock,
                properties,
                partition_key,
                ordering_key,
                event_timestamp,
                deliver_at,
                deliver_after,
                tag,
                time_to_live,
            )
            for content in contents:
                batch = await self._add_waiting(content, options)
                parts.append((batch, len(batch.payloads) - 1, 1))
            return Tickets(parts, self._partition)
        at, count = 0, len(contents)
        while at < count:
            if self._end is not None:
                raise self._end
            placed = self._core.add_many(contents[at:] if at else contents)
            parts += placed
            at += sum(number for _, _, number in placed)
            if self._waker is not None:
                self._wake()
            if at < count:
                await self._space_waiters.wait()
        return Tickets(parts, self._partition)

    async def _add_waiting(self, content: bytes, options: Options) -> Batch:
        while True:
            if self._end is not None:
                raise self._end
            try:
                batch = self._core.add(content, options, None)
            except ProducerQueueFull:
                await self._space_waiters.wait()
            else:
                if self._waker is not None:
                    self._wake()
                return batch

    def send_batch(self, batch: bytes) -> Tickets:
        """Queue a batch encoded by `magnetar.entry.encode_batch` under this producer's name.

        This copies messages between topics with their checksums, and stores either the whole batch
        or nothing. Raises what `send` raises.
        """
        if self._end is not None:
            raise self._end
        added = self._core.add_encoded(batch)
        if self._waker is not None:
            self._wake()
        return Tickets([(added, 0, added.count)], self._partition)

    async def cancel(self, scheduled_id: ScheduledId) -> ScheduleOutcome:
        """Cancel the delivery of a delayed message. The result is final: CANCELLED (now or
        earlier), DELIVERED (too late), or UNKNOWN.

        Raises InvalidArgument if the id does not belong to this topic's schedule. After
        ConnectionFailed or OperationTimeout the outcome is unknown; call it again.
        """
        if self._end is not None:
            raise self._end
        return await self._schedule.cancel(scheduled_id)

    async def reschedule(
        self,
        scheduled_id: ScheduledId,
        *,
        deliver_at: int | None = None,
        deliver_after: timedelta | float | None = None,
    ) -> ScheduleOutcome:
        """Change the delivery time of a delayed message; its id stays the same. Returns MOVED, or
        DELIVERED, CANCELLED (earlier) or UNKNOWN. Raises what `cancel` raises."""
        if self._end is not None:
            raise self._end
        return await self._schedule.reschedule(scheduled_id, deliver_at, deliver_after)

    async def flush(self) -> None:
        """Wait until all messages sent so far are durable.

        Raises the first error of a message whose ticket did not raise it, also after the producer
        has ended. That error stands for all failures so far; the tickets tell which messages
        failed.
        """
        self._connections.enter()
        await self._all_settled()
        self._failures.raise_first()

    @in_own_loop
    async def close(self) -> None:
        """Flush and close; raises what `flush` raises. Closing twice is fine.

        Without a send timeout, pending messages fail with OperationTimeout after the client's
        operation timeout, and this raises it.
        """
        try:
            if self._task is not None and self._end is None:
                await self._drain()
        finally:
            await self._stop()
        self._failures.raise_first()

    async def _all_settled(self) -> None:
        if (last := self._core.last_batch) is not None:
            await asyncio.shield(settled(last))

    async def _drain(self) -> None:
        limit_s = self._connections.settings.operation_timeout_s
        try:
            async with asyncio.timeout(None if self._core.send_timeout_s else limit_s):
                await self._all_settled()
        except TimeoutError:
            error = OperationTimeout(
                f"closed with messages that were not acknowledged within {limit_s:g} s; they"
                " may or may not be stored" + reason_suffix(self._held_up)
            )
            error.__cause__ = self._busy or self._held_up
            self._report_settled(self._core.fail_all(error))
            return
        if self._end is None and self._stream is not None:
            await self._send_close()

    # How it keeps its link.

    async def open(self, deadline_s: float) -> None:
        """Open the first connection; called once by the client."""
        self._stream = await self._connect(deadline_s, RETRYABLE)
        self._start_task(f"magnetar producer {self.producer_name}")

    async def _connect(
        self, deadline_s: float | None, retry: tuple[type[MagnetarError], ...]
    ) -> Stream:
        return await self._connections.open_stream(
            self.topic,
            PRODUCE,
            self._first_frame,
            self._opened,
            deadline_s,
            retry=retry,
            moved_to=self._new_owner(self.topic),
        )

    def _first_frame(self, relay: bool) -> bytes:
        if self._enter_cluster(self.topic):
            self._core.moved()
            self._topic_epoch = 0
        # A name that one cluster generated may belong to somebody else in another.
        name = self._core.producer_name if self._core.producer_epoch else self._chosen_name
        return pb.ProduceRequest(
            open=pb.OpenProducer(
                topic=self.topic,
                producer_name=name,
                producer_epoch=self._core.producer_epoch,
                properties=self._properties,
                relay=relay,
                access_mode=_ACCESS_MODES[self._access_mode],
                topic_epoch=self._topic_epoch,
                keep_alive_ms=self._connections.settings.keep_alive_ms,
                partitions=self._topic_partitions,
            )
        ).SerializeToString()

    def _opened(self, frame: bytes) -> bool:
        try:
            reply = _parsed(frame)
        except ProducerBusy as error:
            self._busy = error
            raise
        if reply.waiting:
            return False
        if not reply.HasField("opened"):
            raise ConnectionFailed("the broker did not answer the opening of the producer")
        opened = reply.opened
        self._core.counts_delays = opened.counts_delays
        self._first_partitions = opened.first_partitions
        self._core.opened(
            opened.producer_name,
            opened.producer_epoch,
            opened.last_sequence_id,
            opened.max_message_size_bytes,
        )
        self._topic_epoch, self._busy = opened.topic_epoch, None
        self._keep_alive.set_interval(opened.keep_alive_ms)
        self._receipts(reply)
        return True

    def _serve(self, stream: Stream) -> tuple[Coroutine[Any, Any, NoReturn], ...]:
        return self._write(stream), self._read(stream), self._watch_expiry()

    @property
    def _progress(self) -> int:
        return self._core.acknowledged_messages

    def _was_last_stream(self, _error: MagnetarError) -> bool:
        if self._close_sent:
            self._detached.set()
        return self._close_sent

    def _drop_link(self) -> None:
        if self._stream is not None:
            self._stream.close()
            self._stream = None
        self._core.disconnected()

    async def _finish_pending(self) -> None:
        while (last := self._core.last_batch) is not None and last.outcome is None:
            await asyncio.shield(settled(last))

    async def _reconnect(self) -> Stream:
        connecting = asyncio.get_running_loop().create_task(
            # A shared producer waits until the exclusive one that came meanwhile has left.
            self._connect(None, (*RETRYABLE, ProducerBusy))
        )
        try:
            while not connecting.done():
                left_s = self._core.seconds_to_expiry()
                await asyncio.wait(
                    {connecting}, timeout=1.0 if left_s is None else max(min(left_s, 1.0), 0.0)
                )
                self._report_settled(self._core.expire(self._busy))
            return await connecting
        finally:
            connecting.cancel()

    async def _write(self, stream: Stream) -> NoReturn:
        core = self._core
        while True:
            batches = core.next_batches()
            if batches:
                if _log.isEnabledFor(logging.DEBUG):
                    self._log_sent(batches)
                await stream.write(encode_batches(batches))
                continue
            if self._close_requested:
                self._close_requested, self._close_sent = False, True
                await stream.write(pb.ProduceRequest(close=True).SerializeToString())
                continue
            if self._keep_alive.take_due():
                await stream.write(b"")
                continue
            await self._until_woken()

    def _log_sent(self, batches: list[bytes]) -> None:
        for request in map(request_id.of_batch, batches):
            _log.debug(
                "%s: sending a batch as request %s",
                self.topic,
                request,
                extra={"request_id": request},
            )

    async def _read(self, stream: Stream) -> NoReturn:
        while True:
            self._receipts(_parsed(await stream.read()))

    async def _watch_expiry(self) -> NoReturn:
        while True:
            left_s = self._core.seconds_to_expiry()
            await self._connections.clock.sleep(
                1.0 if left_s is None else max(min(left_s, 1.0), 0.01)
            )
            expired = self._core.expire(self._held_up)
            if expired:
                self._report_settled(expired)
                raise OperationTimeout("messages expired; reconnecting")

    def _receipts(self, reply: pb.ProduceReply) -> None:
        if reply.HasField("pace"):
            pace = reply.pace
            self._core.paced(pace.messages_per_s, pace.bytes_per_s, throttled=pace.throttled)
        if reply.held_up:
            if self._held_up is None:
                _log.warning("%s: messages wait to be stored: %s", self.topic, reply.held_up)
            self._held_up = NotEnoughBookies(reply.held_up)
        elif reply.receipts:
            self._held_up = None
        for receipt in reply.receipts:
            error = to_exception(receipt.error) if receipt.HasField("error") else None
            parts = [
                StoredPart(part.first_sequence_id, part.count, part.ledger_id, part.entry_id)
                for part in receipt.parts
            ]
            try:
                batch = self._core.receipt(
                    receipt.first_sequence_id,
                    receipt.count,
                    receipt.ledger_id,
                    receipt.entry_id,
                    error,
                    parts,
                )
            except InvalidFrame as broken:
                raise ConnectionFailed(f"{broken}; the link is replaced") from broken
            if batch is not None:
                self._report_settled([batch])
        if reply.closed:
            self._detached.set()

    def _report_settled(self, batches: Iterable[Batch]) -> None:
        for batch in batches:
            if isinstance(batch.outcome, MagnetarError):
                batch.failure = self._failures.add(
                    batch.outcome, batch.count or len(batch.payloads)
                )
            notify_waiters(batch)
        self._space_waiters.wake()
        if self.on_settled is not None:
            self.on_settled()
        self._wake()

    def _wake(self) -> None:
        if (
            self._waker is not None
            and not self._waker.done()
            and (self._core.sendable or self._keep_alive.due)
        ):
            self._waker.set_result(None)

    async def _send_close(self) -> None:
        """Tell the broker that this producer is leaving; if that fails, the broker finds out."""
        self._close_requested = True
        if self._waker is not None and not self._waker.done():
            self._waker.set_result(None)
        with suppress(TimeoutError):
            async with asyncio.timeout(self._connections.settings.attempt_timeout_s):
                await self._detached.wait()

    def _finish(self, error: MagnetarError) -> None:
        super()._finish(error)
        self._report_settled(self._core.fail_all(error))
        cancelled = self._task is not None and isinstance(error, AlreadyClosed)
        if cancelled and (unreported := self._failures.first) is not None:
            # The program is ending, and may never call `close`.
            _log.error("%s: the producer ends with failed messages: %s", self.topic, unreported)


_ACCESS_MODES = {
    ProducerAccessMode.Shared: pb.PRODUCER_SHARED,
    ProducerAccessMode.Exclusive: pb.PRODUCER_EXCLUSIVE,
    ProducerAccessMode.WaitForExclusive: pb.PRODUCER_WAIT_FOR_EXCLUSIVE,
    ProducerAccessMode.ExclusiveWithFencing: pb.PRODUCER_EXCLUSIVE_WITH_FENCING,
}


def as_bytes(content: object) -> bytes:
    """The content as bytes; raises InvalidArgument for other types."""
    if isinstance(content, bytes | bytearray | memoryview):
        return bytes(content)
    raise InvalidArgument(f"a message is bytes, not {type(content).__name__}; encode it first")


def _parsed(frame: bytes) -> pb.ProduceReply:
    """Parse a reply; raises the error that it contains."""
    try:
        reply = pb.ProduceReply.FromString(frame)
    except Exception as error:
        raise ConnectionFailed(f"not a reply to a producer: {error}") from error
    if reply.HasField("error"):
        raise to_exception(reply.error)
    return reply
