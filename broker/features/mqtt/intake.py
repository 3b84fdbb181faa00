"""Stores the messages of all clients in batches, and reports each once it has been routed."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, NoReturn

from broker.api.requests import Access, Receipt
from broker.features.mqtt.context import MqttContext, MqttHost
from broker.features.mqtt.events_pb2 import Message
from broker.features.mqtt.messages import encode_messages, size_of
from broker.topic.on_done import OnDone, done
from broker.topic.publishing.producer_session import ProducerSession
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import MagnetarError
from metadata.brokers import MQTT

PRODUCER_PREFIX: Final = "~mqtt-"
MAX_BATCH_BYTES: Final = 512 << 10
MAX_PENDING_BYTES: Final = 64 << 20
HEADER_BYTES: Final = 256
_ACCESS: Final = Access(has_generated_name=True)


class _Waiting(NamedTuple):
    message: Message
    size_bytes: int
    on_done: OnDone


class _Written(NamedTuple):
    end_ordinal: int
    messages: list[_Waiting]
    error: MagnetarError | None


class Intake:
    """`on_written` is called after each batch, and must lead to a call of `report`."""

    def __init__(
        self, host: MqttHost, context: MqttContext, on_written: Callable[[], None]
    ) -> None:
        self._host = host
        self._context = context
        self._on_written = on_written
        self._waiting: deque[_Waiting] = deque()
        self._written: deque[_Written] = deque()
        self._added, self._has_room = Waiters(), Waiters()
        self._producer: ProducerSession | None = None
        self._on_receipt: OnDone = lambda _error: None
        self._next_sequence_id = self._end_ordinal = self.pending_bytes = 0

    def add(self, message: Message, on_done: OnDone) -> None:
        self._waiting.append(waiting := _Waiting(message, size_of(message), on_done))
        self.pending_bytes += waiting.size_bytes
        self._added.wake()

    async def until_room(self) -> None:
        while self.pending_bytes >= MAX_PENDING_BYTES:
            await self._has_room.wait()

    def report(self, routed_ordinal: int) -> None:
        """Report the messages before this ordinal, in their order."""
        while self._written and self._written[0].end_ordinal <= routed_ordinal:
            _, messages, error = self._written.popleft()
            for one in messages:
                self.pending_bytes -= one.size_bytes
                one.on_done(error)
        self._has_room.wake()

    def close_if_idle(self) -> None:
        if self._producer is not None and not self.pending_bytes:
            self._producer.close(permanently=True)
            self._producer = None

    async def run(self) -> NoReturn:
        while True:
            while not self._waiting:
                await self._added.wait()
            taken, error = self._take(), None
            try:
                await self._store([one.message for one in taken])
            except MagnetarError as failure:  # the batch may have reached the log all the same
                error, self._end_ordinal = failure, self._host.log.next_ordinal
                if self._host.closing:  # clients repeat their messages, and the next owner a will
                    await asyncio.Event().wait()
            self._written.append(_Written(self._end_ordinal, taken, error))
            self._on_written()

    def _take(self) -> list[_Waiting]:
        """A message that the topic may refuse for its size gets a batch of its own."""
        room_bytes = min(self._host.policies.max_message_size_bytes - HEADER_BYTES, MAX_BATCH_BYTES)
        taken = [self._waiting.popleft()]
        room_bytes -= taken[0].size_bytes
        while self._waiting and (room_bytes := room_bytes - self._waiting[0].size_bytes) >= 0:
            taken.append(self._waiting.popleft())
        return taken

    async def _store(self, messages: list[Message]) -> None:
        if (producer := self._producer) is None or producer.closed:
            producer = self._producer = await self._open_producer()
        while producer.congested and not producer.closed:
            await producer.ready()
        if producer.closed:
            return await self._store(messages)
        now_ms = self._context.clock.wall_ms()
        batch = encode_messages(messages, producer.producer_name, self._next_sequence_id, now_ms)
        self._next_sequence_id += len(messages)
        await done(partial(self._publish, producer, batch))

    def _publish(self, producer: ProducerSession, batch: bytes, on_receipt: OnDone) -> None:
        self._on_receipt = on_receipt
        producer.publish(batch)

    async def _open_producer(self) -> ProducerSession:
        def on_receipts(receipts: list[Receipt]) -> None:
            self._end_ordinal = receipts[0].first_ordinal + receipts[0].count
            self._on_receipt(receipts[0].error)

        name = f"{PRODUCER_PREFIX}{self._context.random.getrandbits(64):x}"
        producer = await self._host.publishing.open_producer(
            name, 0, on_receipts, lambda error: self._on_receipt(error), _ACCESS
        )
        producer.host, producer.protocol = name, MQTT
        return producer
