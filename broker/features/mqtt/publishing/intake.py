"""Stores the messages of all clients in batches, and reports each once it has been routed."""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple, NoReturn

from broker.features.mqtt.context import MqttContext, MqttHost
from broker.features.mqtt.events_pb2 import Message
from broker.features.mqtt.messages import encode_messages, size_of
from broker.features.mqtt.state.records import PRODUCER_PREFIX
from broker.topic.on_done import OnDone
from broker.topic.publishing.message_policies import unencrypted_error
from broker.topic.publishing.own_producer import OwnProducer, take_batch
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import MagnetarError, NotOwner
from magnetar.topic import TopicName
from metadata.brokers import MQTT

MAX_BATCH_BYTES: Final = 512 << 10
MAX_PENDING_BYTES: Final = 64 << 20


@dataclass(slots=True)
class _WaitingPublish:
    message: Message
    size_bytes: int
    on_done: OnDone


class Written(NamedTuple):
    end_ordinal: int
    time_ms: int
    messages: list[_WaitingPublish]
    error: MagnetarError | None


class Intake:
    """Writes the published messages of all clients to the topic's log, one batch at a time.

    It calls `on_written` after each batch. A message stays pending until `report` is called with an
    ordinal beyond its batch.
    """

    def __init__(
        self, host: MqttHost, context: MqttContext, on_written: Callable[[], None]
    ) -> None:
        self._host = host
        self._context = context
        self._on_written = on_written
        self._waiting: deque[_WaitingPublish] = deque()
        self._written: deque[Written] = deque()
        self._added = Waiters()
        self.reported = Waiters()
        """The tasks that wait for a `report`, which may change `has_room` and `is_settled`."""
        self._producer: OwnProducer | None = None
        self._is_stopped = self._is_writing = False
        self._next_sequence_id = self._end_ordinal = self._time_ms = self.pending_bytes = 0

    def add(self, message: Message, on_done: OnDone) -> None:
        """Queue a message. `report` later calls `on_done` with the result of its write."""
        self._waiting.append(waiting := _WaitingPublish(message, size_of(message), on_done))
        self.pending_bytes += waiting.size_bytes
        self._added.wake()

    def add_producer(self, connection: object) -> MagnetarError | None:
        """Count a connection as a producer of the topic, or return why it cannot be one."""
        if self._host.policies.encryption_required:
            return unencrypted_error(self._host.name)
        return self._host.publishing.add_client(connection)

    def remove_producer(self, connection: object) -> None:
        """Stop counting a connection that has ended."""
        self._host.publishing.clients.discard(connection)

    @property
    def has_room(self) -> bool:
        """Whether the pending messages are below `MAX_PENDING_BYTES`. After `stop`, it is false."""
        return self.pending_bytes < MAX_PENDING_BYTES and not self._is_stopped

    async def until_room(self) -> None:
        while not self.has_room:
            await self.reported.wait()

    def stop(self) -> None:
        """Write no further batch."""
        self._is_stopped = True

    @property
    def is_settled(self) -> bool:
        """Whether each message that may be in the log has been reported."""
        return not (self._is_writing or self._written)

    def written_at(self, ordinal: int) -> Written | None:
        """Return the stored batch that begins at this ordinal, unless it has been reported."""
        for batch in self._written:
            if batch.error is None and batch.end_ordinal - len(batch.messages) == ordinal:
                return batch
        return None

    def report(self, routed_ordinal: int) -> None:
        """Call `on_done`, in order, for the messages whose batches lie before this ordinal."""
        while self._written and self._written[0].end_ordinal <= routed_ordinal:
            _, _, messages, error = self._written.popleft()
            for waiting in messages:
                self.pending_bytes -= waiting.size_bytes
                waiting.on_done(error)
        self.reported.wake()

    def close_if_idle(self) -> None:
        """Close the producer if no message is pending. The next message opens a new one."""
        if self._producer is not None and not self.pending_bytes:
            self._producer.session.close(permanently=True)
            self._producer = None

    async def run(self) -> NoReturn:
        """Write the queued messages until cancelled."""
        while True:
            while not self._waiting or self._is_stopped:
                await self._added.wait()
            topic_max_bytes = self._host.policies.max_message_size_bytes
            taken, error = take_batch(self._waiting, MAX_BATCH_BYTES, topic_max_bytes), None
            try:
                await self._store(
                    [waiting.message for waiting in taken],
                    sum([waiting.size_bytes for waiting in taken]),
                )
            except MagnetarError as failure:  # the batch may have reached the log all the same
                error, self._end_ordinal = failure, self._host.log.next_ordinal
                if self._host.closing:  # the next owner gets the messages again
                    await asyncio.Event().wait()
            self._is_writing = False
            self._written.append(Written(self._end_ordinal, self._time_ms, taken, error))
            self._on_written()

    async def _store(self, messages: list[Message], size_bytes: int) -> None:
        if self._host.standby:  # a will, whose client was sent to the active cluster
            raise NotOwner(f"{self._host.name}: {self._host.standby}")
        if (producer := self._producer) is None or producer.session.closed:
            topic = TopicName.parse(self._host.name)
            await self._context.check_no_schema(topic, self._host.policies)
            name = f"{PRODUCER_PREFIX}{self._context.random.getrandbits(64):x}"
            producer = self._producer = await OwnProducer.open(
                self._host.publishing,
                name,
                protocol=MQTT,
                is_exempt=True,  # clients are refused at PUBLISH and CONNECT
            )
        session = producer.session
        while session.must_wait(size_bytes) and not session.closed:
            await session.ready(size_bytes)
        if session.closed:
            return await self._store(messages, size_bytes)
        if self._is_stopped:
            await asyncio.Event().wait()
        self._time_ms = now_ms = self._context.clock.wall_ms()
        self._is_writing = True
        batch = encode_messages(messages, session.producer_name, self._next_sequence_id, now_ms)
        self._next_sequence_id += len(messages)
        if error := await producer.store(batch):
            raise error
        self._end_ordinal = producer.end_ordinal
