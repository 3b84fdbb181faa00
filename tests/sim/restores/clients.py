"""Clients that keep running, with all they remember, while the cluster is restored."""

from broker.api.requests import SHARED_ACCESS, InitialPosition, MessagePosition, OpenConsumer
from broker.protocols.kafka.errors import KafkaCode
from magnetar.entry import EntryView, encode_batch, parse_prefix
from magnetar.runtime.network import Address
from tests.sim import messages
from tests.sim.client_process import KEEPALIVE_S, OPEN_TIMEOUT_S, Stream
from tests.sim.compaction.clients import Client
from tests.sim.kafka import wire
from tests.sim.kafka.clients import NAME, Session, succeeded
from tests.sim.log_owner import TOPIC
from tests.sim.resize.broker import OpenPartition

SUBSCRIPTION = "s"


class Writer(Client):
    """Publishes numbered messages, and sends each batch again until it is confirmed."""

    epoch = sent = restores = 0
    pending = range(0)

    async def work(self, owner: Address, stream: Stream) -> None:
        await stream.open(owner)
        stream.send(OpenPartition(TOPIC, self.name, self.epoch, SHARED_ACCESS))
        self.epoch, _, _ = (await stream.receive(OPEN_TIMEOUT_S)).result
        while True:
            await self.clock.sleep(self.random.uniform(0.0, 0.04))
            if not self.pending and not self.world.enough_published():
                self.pending = range(self.sent, self.sent + self.random.randint(1, 5))
                self.sent, self.restores = self.pending.stop, self.reference.restores
            if self.pending:
                await self._publish(stream)

    async def _publish(self, stream: Stream) -> None:
        record, values = self.reference, [b"%d" % number for number in self.pending]
        batch = encode_batch(self.name, self.pending.start, values, publish_time_ms=1)
        stream.send(messages.Publish([batch]))
        (receipt,) = (await stream.receive(KEEPALIVE_S)).receipts
        if receipt.error is not None:
            raise receipt.error
        for index, value in enumerate(values if receipt.entry_id >= 0 else ()):
            record.note_id(receipt.ledger_id, receipt.entry_id, index, value)
        if self.restores == record.restores:
            record.expected.update(values)
        record.confirmed += len(values)
        self.pending = range(0)


class Subscriber(Client):
    """Acknowledges by id alone, as Pulsar's clients do, and some messages only after a restore."""

    def __init__(self, world, name: str) -> None:
        super().__init__(world, name)
        self.received: set[bytes] = set()
        self._held: dict[MessagePosition, None] = {}

    async def work(self, owner: Address, stream: Stream) -> None:
        await stream.open(owner)
        request = OpenConsumer(TOPIC, SUBSCRIPTION, initial_position=InitialPosition.EARLIEST)
        stream.send(messages.Subscribe(request))
        await stream.receive(OPEN_TIMEOUT_S)
        stream.send(messages.Permits(1 << 20))
        self._acknowledge_held(stream)
        while True:
            for delivery in getattr(await stream.receive(KEEPALIVE_S), "deliveries", ()):
                self._take(delivery, stream)
            if self.world.enough_published():
                self._acknowledge_held(stream)

    def _take(self, delivery, stream: Stream) -> None:
        prefix, batch = parse_prefix(delivery.entry)
        view = EntryView(batch)
        for index in range(view.count):
            self.received.add(value := bytes(view.payload(index)))
            self.reference.note_id(delivery.ledger_id, delivery.entry_id, index, value)
            self.reference.note_offset(prefix.first_ordinal + index, value)
            position = MessagePosition(delivery.ledger_id, delivery.entry_id, index)
            if self.random.random() < 0.03:
                self._held[position] = None
            else:
                stream.send(messages.Acknowledge(0, [position], None))

    def _acknowledge_held(self, stream: Stream) -> None:
        for position in [*self._held]:
            if self.world.enough_published() or self.random.random() < 0.5:
                stream.send(messages.Acknowledge(0, [position], None))
                del self._held[position]


class OffsetKeeper(Client):
    """A Kafka consumer that stores its own offset."""

    def __init__(self, world, name: str) -> None:
        super().__init__(world, name)
        self.received: set[bytes] = set()
        self._offset = 0

    async def work(self, owner: Address, stream: Stream) -> None:
        session = await Session(stream).connect(owner.host)
        while True:
            response = await session.call(wire.fetch(NAME, [self._offset], 100, 2_000))
            result = response.topics[0].partitions[0]
            if result.error == KafkaCode.OFFSET_OUT_OF_RANGE:
                self.reference.violations.append(f"M19 offset {self._offset} is out of range")
            for offset, value in wire.values_in(succeeded(result).records).items():
                self.reference.note_offset(offset, value)
                self.received.add(value)
                self._offset = offset + 1
            await self.clock.sleep(self.random.uniform(0.0, 0.2))
