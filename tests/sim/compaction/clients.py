"""The clients of the compaction workload."""

import asyncio
from dataclasses import replace

from broker.api.requests import (
    SHARED_ACCESS,
    SYSTEM,
    InitialPosition,
    MessagePosition,
    OpenConsumer,
)
from ledger.position import BEFORE_FIRST
from magnetar.entry import Attribute, Columns, encode_batch
from magnetar.errors import MagnetarError
from magnetar.runtime.network import Address
from tests.sim import messages
from tests.sim.broker_process import BROKER_PORT
from tests.sim.client_process import KEEPALIVE_S, OPEN_TIMEOUT_S, Stream
from tests.sim.compaction.reference import Sent
from tests.sim.log_owner import TOPIC
from tests.sim.network import SimNetwork
from tests.sim.processes import Process
from tests.sim.resize.broker import OpenPartition, call

KEYS = 40
READER = OpenConsumer(
    TOPIC,
    "",
    initial_position=InitialPosition.EARLIEST,
    durable=False,
    read_compacted=True,
)


class Client(Process):
    """Calls `work` with the owner's address again and again."""

    async def main(self) -> None:
        self.network = SimNetwork(self.world.fabric, self.host)
        self.random = self.chance()
        self.reference = self.world.reference
        unreachable = ""
        while True:
            stream = Stream(self)
            try:
                found = await call(
                    self.network,
                    Address(self.random.choice(self.world.brokers).name, BROKER_PORT),
                    lambda there, known=unreachable: there.broker.lookup(SYSTEM, TOPIC, known),
                )
                unreachable = found.owner_address
                await self.work(Address.parse(found.owner_address), stream)
                unreachable = ""
            except MagnetarError as error:
                self.world.trace.note("stream lost", f"{self.name} {error!r}")
            finally:
                stream.close()
            await self.clock.sleep(self.random.uniform(0.01, 0.08))

    async def work(self, owner: Address, stream: Stream) -> None:
        raise NotImplementedError


class Writer(Client):
    epoch = 0

    async def work(self, owner: Address, stream: Stream) -> None:
        reference = self.reference
        await stream.open(owner)
        stream.send(OpenPartition(TOPIC, self.name, self.epoch, SHARED_ACCESS))
        self.epoch, _, _ = (await stream.receive(OPEN_TIMEOUT_S)).result
        while True:
            await self.clock.sleep(self.random.uniform(0.0, 0.06))
            first = reference.confirmed
            if first == len(reference.sent):
                if self.world.enough_published():
                    continue
                if self.world.healed and first >= self.world.config.publish_target:
                    reference.sent.append(Sent("k0", None))  # an entry that nothing has to keep
                    self.world.has_published = True
                else:
                    count = self.random.randint(1, 7)
                    reference.sent += map(self._draw, range(first, first + count))
            stream.send(messages.Publish([self._batch(first)]))
            (receipt,) = (await stream.receive(KEEPALIVE_S)).receipts
            if receipt.error is not None:
                raise receipt.error
            reference.confirmed = len(reference.sent)
            for index in range(receipt.count if receipt.entry_id >= 0 else 0):
                reference.note_id(first + index, (receipt.ledger_id, receipt.entry_id, index))

    def _draw(self, number: int) -> Sent:
        if self.random.random() < 0.03:
            return Sent(None, b"%d" % number)
        key = f"k{int(KEYS * self.random.random() ** 3)}"  # some keys change only once
        return Sent(key, None if self.random.random() < 0.25 else b"%d" % number)

    def _batch(self, first: int) -> bytes:
        sent = self.reference.sent[first:]
        columns = Columns(
            partition_keys=[one.key for one in sent],
            attributes=[Attribute.NULL_VALUE * (one.value is None) for one in sent],
        )
        values = [one.value or b"" for one in sent]
        return encode_batch(self.name, first, values, publish_time_ms=1, columns=columns)


class Follower(Client):
    """Keeps a table for the whole run, and pauses long enough to fall behind the compaction."""

    def __init__(self, world, name: str, *, is_durable: bool, starts_s: float) -> None:
        super().__init__(world, name)
        self.is_durable = is_durable
        self.received: list[int] = []
        self._last: MessagePosition | None = None
        self._starts_s = starts_s

    async def work(self, owner: Address, stream: Stream) -> None:
        await self.clock.sleep(max(self._starts_s - self.world.loop.time(), 0))
        request = replace(READER, start=self._last)
        if self.is_durable:
            request = replace(READER, subscription=self.name, durable=True)
        await stream.open(owner)
        stream.send(messages.Subscribe(request))
        await stream.receive(OPEN_TIMEOUT_S)
        stream.send(messages.Permits(5))
        while self.world.healed or self.random.random() > 0.05:
            for delivery in getattr(await stream.receive(KEEPALIVE_S), "deliveries", ()):
                self._take(delivery, stream)
        stream.close()
        await self.clock.sleep(self.random.uniform(0.0, 2.0))

    def _take(self, delivery, stream: Stream) -> None:
        for ordinal, index in self.reference.messages_of(delivery):
            if not self.is_durable and self.received and ordinal <= self.received[-1]:
                self.reference.violations.append(f"C2 {self.name} got {ordinal} out of order")
            self.received.append(ordinal)
            self._last = MessagePosition(delivery.ledger_id, delivery.entry_id, index)
            stream.send(messages.Permits(1))
            if self.is_durable:
                stream.send(messages.Acknowledge(0, [self._last], None))


class Operator(Client):
    """Requests compactions, and reads the whole topic from its beginning."""

    final: list[int] | None = None
    """What a reader got after the last message was compacted."""

    async def work(self, owner: Address, stream: Stream) -> None:
        await self.clock.sleep(self.random.uniform(0.0, 0.5))
        if self.world.healed or self.random.random() < self.world.request_share:
            await call(self.network, owner, _compact)
        is_final = self.world.is_compacted
        ordinals, end, was_still = await call(self.network, owner, self._read)
        await call(self.network, owner, self._check_erased)
        if self.world.expires:
            if was_still:
                self.reference.check_none_is_stale(ordinals, end)
        elif was_still or self.world.policies.tombstone_retention_ms:
            self.reference.check("a new reader", ordinals, end)
        if is_final:
            self.final = ordinals

    async def _check_erased(self, there) -> None:
        log = (await there.broker.existing_topic(TOPIC)).log
        erased_below = log.managed.record.compaction.erased_below
        for entry in await log.read(BEFORE_FIRST, 1_000, 1 << 20) if erased_below else ():
            self.reference.check_erased(entry, erased_below)

    async def _read(self, there) -> tuple[list[int], int, bool]:
        log = (await there.broker.existing_topic(TOPIC)).log
        inbox, run = asyncio.Queue(), log.compacted_run
        trimmed = log.managed.record.trimmed_ledgers
        session = await there.broker.open_consumer(
            SYSTEM, READER, inbox.put_nowait, inbox.put_nowait
        )
        try:
            end, ordinals, at = log.end_ordinal, [], (-1, -1, -1)
            last = await session.last_message()
            session.add_permits(1 << 20)
            while last is not None and at < (last.ledger_id, last.entry_id, last.batch_index):
                if isinstance(found := await inbox.get(), MagnetarError):
                    raise found
                for delivery in found:
                    for ordinal, index in self.reference.messages_of(delivery):
                        ordinals.append(ordinal)
                        at = (delivery.ledger_id, delivery.entry_id, index)
            was_passed = self.world.expires and trimmed != log.managed.record.trimmed_ledgers
            return ordinals, end, run == log.compacted_run and not was_passed
        finally:
            session.close()


async def _compact(there) -> None:
    await (await there.broker.existing_topic(TOPIC)).compactor.request()
