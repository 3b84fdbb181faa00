"""The clients that only read, and operators who disturb the topics and abort transactions."""

import asyncio
from dataclasses import replace
from functools import partial

from broker.access.context import acting_as
from broker.api.requests import SYSTEM, InitialPosition, OpenConsumer, SubscriptionKind
from broker.api.transactions import Status, id_in
from broker.features.transactions.api import TransactionHandle
from broker.schemas.decoding import PayloadDecoder
from broker.service.administration.search.pace import SearchPace
from broker.service.administration.search.partition_scan import PartitionScan
from broker.service.administration.search.values import SearchPosition, SearchQuery
from broker.service.administration.transactions.local import LocalTransactions, TransactionFilter
from broker.topic.state.replication_state import VALUE
from magnetar.admin.pages import PageRequest
from magnetar.entry import parse_prefix
from magnetar.errors import MagnetarError
from magnetar.runtime.network import Address
from magnetar.topic import TopicName
from tests.sim import messages
from tests.sim.client_process import OPEN_TIMEOUT_S
from tests.sim.compaction.clients import READER
from tests.sim.kafka.clients import take
from tests.sim.resize.broker import call
from tests.sim.transactions.broker import unreliable_call
from tests.sim.transactions.clients import TOPICS, Client, messages_of
from tests.sim.transactions.history import Scan

WAYS = ("reader", "compacted reader", "search")


class Witness(Client):
    """Consumes a topic. It pauses, so that it also reads from the bookies."""

    def __init__(self, world, topic: str) -> None:
        super().__init__(world, f"witness-{TOPICS.index(topic)}")
        self._topic = topic
        self.has_subscribed = False

    async def work(self) -> None:
        await self.at_owner(self._topic, self._consume)

    async def _consume(self, owner: Address) -> None:
        kind, start = SubscriptionKind.SHARED, InitialPosition.EARLIEST
        request = messages.Subscribe(OpenConsumer(self._topic, "witness", kind, start))
        stream, _ = await self.open(owner, request)
        self.has_subscribed = True
        try:
            stream.send(messages.Permits(1 << 20))
            while not self.happens(0.05):
                deliveries = getattr(await stream.receive(OPEN_TIMEOUT_S), "deliveries", ())
                if found := [one for delivery in deliveries for one in messages_of(delivery)]:
                    for one in found:
                        self.history.received(self.name, self.world.name, one.value, one.offset)
                    stream.send(messages.Acknowledge(0, [one.position for one in found], None))
        finally:
            stream.close()
        await self.pause(1.5)


class Scanner(Client):
    """Reads or searches whole topics. After `finish`, it does so once more for each topic."""

    final: list[tuple[str, str]] | None = None

    def finish(self) -> None:
        self.final = [(topic, way) for topic in TOPICS for way in WAYS]

    async def work(self) -> None:
        if self.final:
            await self._scan(*self.final[-1], is_final=True)
            self.final.pop()
        else:
            await self.pause(0.3)
            await self._scan(self.random.choice(TOPICS), self.random.choice(WAYS), is_final=False)

    async def _scan(self, topic: str, way: str, is_final: bool) -> None:
        is_compacted = way == "compacted reader"
        work = (
            partial(_search, topic) if way == "search" else partial(read_topic, topic, is_compacted)
        )
        found = await self.at_owner(topic, lambda owner: call(self.network, owner, work))
        for value, offset in found:
            self.history.read(f"a {way}", self.world.name, value, offset)
        if self.world.config.keep_log:
            values = [value for value, _ in found]
            self.history.scanned(Scan(f"a {way}", topic, values, is_compacted, is_final))


async def read_topic(topic: str, is_compacted: bool, there) -> list[tuple[str, int | None]]:
    inbox, found, at = asyncio.Queue(), [], (-1, -1)
    request = replace(READER, topic=topic, read_compacted=is_compacted)
    session = await there.broker.open_consumer(SYSTEM, request, inbox.put_nowait, inbox.put_nowait)
    try:
        last = await session.last_message()
        session.add_permits(1 << 20)
        while last is not None and at < (last.ledger_id, last.entry_id):
            if isinstance(deliveries := await inbox.get(), MagnetarError):
                raise deliveries
            for delivery in deliveries:
                # A value that retention has deleted may return from the peer at a new offset.
                origin = parse_prefix(delivery.entry)[0].origin
                has_returned = origin is not None and origin.entry_id == VALUE
                found += [
                    (x.value, None if has_returned else x.offset) for x in messages_of(delivery)
                ]
            at = deliveries[-1][:2]
        return found
    finally:
        session.close()


async def _search(topic: str, there) -> list[tuple[str, None]]:
    loaded, position, found = await there.broker.existing_topic(topic), SearchPosition(), []
    decoder = PayloadDecoder(there.broker.subjects, TopicName.parse(topic))
    while not position.done:
        scan = PartitionScan(
            loaded, SearchQuery(), there.clock, SearchPace(there.clock, 1), decoder
        )
        step = await scan.run(position, 100)
        found += [(one.data.decode(), None) for one in step.messages]
        position = step.position
    return found


class Operator(Client):
    """Takes over, unloads, fails, snapshots and compacts participants and coordinators."""

    async def work(self) -> None:
        await self.pause(self.world.operator_pause_s)
        if self.world.healed:
            return
        name = self.random.choice(self.world.topics())
        action = self.random.choice((take, take, _unload, _fail, _snapshot, _snapshot, _compact))
        work = partial(action, name)
        if action is take:
            await call(self.network, self.any_broker(), work)
        else:
            await self.at_owner(name, lambda owner: call(self.network, owner, work))


class Aborter(Client):
    """Aborts listed transactions, which may have been decided since."""

    async def work(self) -> None:
        await self.pause(0.1)
        if not self.world.late_aborts:
            return
        rows = await call(self.network, self.any_broker(), _listed)
        if self.world.healed:  # the faults let few of Kafka's transactions get far
            rows = [one for one in rows if one.transactional_id]
            self.world.late_aborts -= bool(rows)
        if not rows:
            return
        row = self.random.choice(rows)
        handle = TransactionHandle(row.namespace, id_in(row.id))
        earlier = await unreliable_call(
            self, self.any_broker(), lambda x: x.broker.transactions.abort_for_operator(handle, "")
        )
        if transaction := self.history.by_id.get(handle.transaction_id):
            self.history.told(transaction, Status.ABORTED if earlier is Status.OPEN else earlier)


async def _listed(there):
    with acting_as(SYSTEM):
        return (await LocalTransactions(there.broker).part(TransactionFilter(), PageRequest())).rows


async def _unload(name: str, there) -> None:
    await there.broker.unload(await there.broker.existing_topic(name))


async def _fail(name: str, there) -> None:
    (await there.broker.existing_topic(name)).fail(MagnetarError("a write has failed"))


async def _snapshot(name: str, there) -> None:
    await (await there.broker.existing_topic(name)).state.compact()


async def _compact(name: str, there) -> None:
    if name in TOPICS:
        await (await there.broker.existing_topic(name)).compactor.request()
