"""Brokers in one process on in-memory metadata and bookies, with minimal clients."""

import asyncio
import random
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

from broker.api.requests import (
    SHARED_ACCESS,
    SYSTEM,
    Access,
    ConsumerEvent,
    Delivery,
    HeldUp,
    MessagePosition,
    OpenConsumer,
    Receipt,
    SubscriptionKind,
)
from broker.cluster.balance.peer import Connect, unreachable
from broker.cluster.ownership.ownership import OwnerDecision, ProbeResult, Verdict
from broker.peers.directory import PeerDirectory
from broker.service.broker import Broker
from broker.service.context import BrokerContext
from broker.settings import BrokerLimits, BrokerSettings
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.forwarding.forward_queue import QueueLimits
from broker.topic.publishing.producer_session import ProducerSession
from broker.topic.topic import Topic
from ledger.driver import LedgerStore
from magnetar.entry import Columns, EntryView, encode_batch, parse_prefix
from magnetar.errors import ConnectionFailed, MagnetarError
from magnetar.ids import BrokerId
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from magnetar.topic import TopicName
from metadata.bookies import BookieDirectory, BookieRepository
from metadata.cluster import initialize_cluster
from metadata.embedded.store import EmbeddedSession
from metadata.ledgers import LedgerRepository
from metadata.pausable import PausableStore
from metadata.topics import TopicRepository
from serverlib.runtime.object_store import ObjectStore
from tenants.policies import TopicPolicies
from tenants.resolver import PolicyResolver
from tests.broker.memory_forwarder import MemoryForwarder
from tests.ledger.cluster import LIMITS, Cluster, cluster
from tests.support.waiting import eventually

TOPIC = "persistent://public/default/orders"
NO_POLICIES = TopicPolicies()
QUEUE_LIMITS = QueueLimits(retry_min_s=0.002, retry_max_s=0.02)


class TestClock(SystemClock):
    """The machine's clock with a wall and a monotonic time that can be moved."""

    __test__ = False
    frozen_ms: int | None = None
    """If set, the wall time of all brokers moves only by their `wall_offset_ms`."""

    def __init__(self) -> None:
        self.wall_offset_ms = 0
        self.ahead_s = 0.0

    def wall_ms(self) -> int:
        return (self.frozen_ms or super().wall_ms()) + self.wall_offset_ms

    def monotonic_s(self) -> float:
        return super().monotonic_s() + self.ahead_s


class ScriptedProbe:
    """A probe that returns the results that a test has set."""

    def __init__(self) -> None:
        self.result = ProbeResult.ALIVE
        self.ready = False
        self.probed: list[Address] = []

    async def probe(self, address: Address, timeout_s: float) -> ProbeResult:
        self.probed.append(address)
        return self.result

    async def is_ready(self, address: Address, timeout_s: float) -> bool:
        return self.ready


@dataclass
class Node:
    """A broker and its dependencies."""

    broker: Broker
    session: EmbeddedSession
    directory: BookieDirectory
    resolver: PolicyResolver
    probe: ScriptedProbe
    clock: TestClock

    async def topic(self, name: str = TOPIC) -> Topic:
        """Load the topic at this broker, and return it."""
        await self.broker.lookup(SYSTEM, name)
        if self.broker.registry.get(name) is None:  # the hash prefers another broker
            await self.broker.parts.locator.open(TopicName.parse(name))
        topic = self.broker.registry.get(name)
        assert topic is not None
        return topic

    async def stop_expecting_consumers(self, name: str = TOPIC) -> None:
        """End the time in which the consumers of the previous owner may reconnect."""
        for subscription in (await self.topic(name)).subscriptions():
            while subscription.expected:
                subscription.expected.settle()

    async def take(self, name: str = TOPIC) -> None:
        """Take the topic over from an owner that is still running."""
        record, _ = await TopicRepository(self.session).get(name)
        await self.broker.registry.obtain(name, OwnerDecision(Verdict.HERE, former=record.owner))


class World:
    """In-memory bookies, and the brokers that share them."""

    def __init__(self, ground: Cluster) -> None:
        self.ground = ground
        self.nodes: list[Node] = []
        self.object_store: ObjectStore | None = None
        """The store of the brokers that are started from now on."""
        self.replaced: list[MagnetarError] = []
        self.forwarder = MemoryForwarder(
            lambda: [node.broker for node in self.nodes if node.broker.serving]
        )

    async def broker(
        self,
        name: str = "b1",
        policies: TopicPolicies = NO_POLICIES,
        limits: BrokerLimits | None = None,
        address: Address | None = None,
        queue_limits: QueueLimits = QUEUE_LIMITS,
        connect: Connect = unreachable,
        **settings: object,
    ) -> Node:
        session = self.ground.embedded.open_session()
        store = PausableStore(session)
        directory = BookieDirectory(BookieRepository(session))
        await directory.start()
        clock, probe = TestClock(), ScriptedProbe()
        chance = random.Random(f"{name} {len(self.nodes)}")
        ledgers = LedgerStore(
            LedgerRepository(session), directory, self.ground.bookies, clock, chance, LIMITS
        )
        resolver = PolicyResolver(session, defaults=policies)
        context = BrokerContext(
            settings=BrokerSettings(
                BrokerId(name), limits=limits or BrokerLimits(), queues=queue_limits, **settings
            ),
            store=store,
            ledgers=ledgers,
            resolver=resolver,
            peers=PeerDirectory(session, clock),
            clock=clock,
            random=chance,
            probe=probe,
            address=address or Address("127.0.0.1", 7000 + int(name.strip("b"))),
            forwarder=self.forwarder,
            connect=connect,
            send_step=self._send_step,
            send_cut=self.send_cut,
            object_store=self.object_store,
            on_replaced=self.replaced.append,
        )
        broker = Broker(context)
        await broker.start()
        node = Node(broker, session, directory, resolver, probe, clock)
        self.nodes.append(node)
        for other in self.nodes:
            if other.broker.serving:
                await eventually(
                    lambda other=other: any(  # type: ignore[misc]
                        one.broker_id == name and one.incarnation == broker.incarnation
                        for one in other.broker.directory.all()
                    )
                )
        return node

    async def _send_step(self, broker, step, topics):
        for node in self.nodes:
            if node.broker.settings.broker_id == broker.broker_id:
                return await node.broker.transaction_router.receive(step, topics)
        raise ConnectionFailed(f"{broker.broker_id} is gone")

    async def send_cut(self, broker, request):
        await asyncio.sleep(0)
        for node in self.nodes:
            if node.broker.settings.broker_id == broker.broker_id:
                return await node.broker.parts.cut_participant.handle(request)
        raise ConnectionFailed(f"{broker.broker_id} is gone")

    async def stop(self, node: Node) -> None:
        """Stop a broker in order, unless it is gone already."""
        if node in self.nodes:
            await node.broker.stop()
            await self._close(node)

    async def kill(self, node: Node) -> None:
        """Crash a broker. Its session ends and its ledgers stay open."""
        node.broker.crash()
        await self._close(node)

    async def _close(self, node: Node) -> None:
        if node in self.nodes:
            self.nodes.remove(node)
            node.resolver.stop()
            await node.directory.stop()
            await node.broker.directory.stop()
            await node.session.close()

    async def close(self) -> None:
        for node in list(self.nodes):
            await self.stop(node)


@asynccontextmanager
async def world() -> AsyncIterator[World]:
    async with cluster("k1", "k2", "k3") as ground:
        await initialize_cluster(
            ground.session, random_bytes=random.Random(1).randbytes, clock=SystemClock()
        )
        made = World(ground)
        try:
            yield made
        finally:
            await made.close()


@dataclass
class Publisher:
    """A producer that collects its receipts."""

    receipts: list[Receipt] = field(default_factory=list)
    ended: list[MagnetarError] = field(default_factory=list)
    session: ProducerSession = None  # type: ignore[assignment]
    next_sequence_id: int = 0

    @classmethod
    async def open(
        cls,
        node: Node,
        name: str = "",
        epoch: int = 0,
        topic: str = TOPIC,
        access: Access = SHARED_ACCESS,
    ) -> Publisher:
        made = cls()
        made.session = await node.broker.open_producer(
            SYSTEM, topic, name, epoch, made.receipts.extend, made.ended.append, access
        )
        made.next_sequence_id = made.session.last_sequence_id + 1
        return made

    def batch(self, *payloads: bytes, first: int | None = None, **columns: object) -> bytes:
        start = self.next_sequence_id if first is None else first
        self.next_sequence_id = start + len(payloads)
        return encode_batch(
            self.session.producer_name,
            start,
            list(payloads),
            publish_time_ms=1,
            columns=Columns(**columns),  # type: ignore[arg-type]
        )

    async def publish(self, *payloads: bytes, first: int | None = None) -> Receipt:
        """Publish one batch, and assert that it is stored."""
        expected = len(self.receipts) + self.session.outstanding + 1
        self.session.publish(self.batch(*payloads, first=first))
        await eventually(lambda: len(self.receipts) >= expected)
        receipt = self.receipts[-1]
        assert receipt.error is None, receipt.error
        return receipt


@dataclass
class Subscriber:
    """A consumer that collects its deliveries."""

    deliveries: list[Delivery] = field(default_factory=list)
    ended: list[MagnetarError] = field(default_factory=list)
    events: list[ConsumerEvent | HeldUp] = field(default_factory=list)
    session: ConsumerSession = None  # type: ignore[assignment]
    backlog_bytes: int = 0

    @classmethod
    async def open(
        cls, node: Node, subscription: str = "s", permits: int = 1_000, **options: object
    ) -> Subscriber:
        request = OpenConsumer(str(options.pop("topic", TOPIC)), subscription)
        if options.pop("shared", False):
            request = replace(request, kind=SubscriptionKind.SHARED)
        request = replace(request, **options)  # type: ignore[arg-type]
        made = cls()
        made.session = await node.broker.open_consumer(
            SYSTEM,
            request,
            made.deliveries.extend,
            made.ended.append,
            lambda: made.backlog_bytes,
            made.events.append,
        )
        made.session.add_permits(permits)
        return made

    @property
    def payloads(self) -> list[bytes]:
        """The payloads of all delivered messages, in order of arrival."""
        return [payload for one in self.deliveries for payload in payloads_of(one)]

    async def receive(self, count: int) -> list[bytes]:
        await eventually(lambda: len(self.payloads) >= count)
        return self.payloads

    async def acknowledge(
        self, *positions: MessagePosition, cumulative: MessagePosition | None = None
    ) -> MagnetarError | None:
        results: list[MagnetarError | None] = []
        self.session.acknowledge(positions, cumulative, results.append)
        await eventually(lambda: bool(results))
        return results[0]


def payloads_of(delivery: Delivery) -> list[bytes]:
    _, batch = parse_prefix(delivery.entry)
    view = EntryView(batch)
    skip = int.from_bytes(delivery.skip, "little")
    return [view.payload(index) for index in range(view.count) if not skip >> index & 1]


def positions_of(deliveries: Iterable[Delivery], *payloads: bytes) -> list[MessagePosition]:
    """Return the positions of the messages with these payloads, by default of all messages."""
    found = []
    for one in deliveries:
        _, batch = parse_prefix(one.entry)
        view, skip = EntryView(batch), int.from_bytes(one.skip, "little")
        picked = [n for n in range(len(one.picked) * 8) if one.picked[n // 8] >> n % 8 & 1]
        for place in range(view.count):
            if skip >> place & 1 or (payloads and view.payload(place) not in payloads):
                continue
            index = picked[place] if picked else place
            found.append(MessagePosition(one.ledger_id, one.entry_id, index))
    return found


def position_of(delivery: Delivery, index: int = -1, mask: int = 0) -> MessagePosition:
    return MessagePosition(delivery.ledger_id, delivery.entry_id, index, mask)


async def settle(turns: int = 200) -> None:
    """Run the event loop for a number of turns, so that pending callbacks finish."""
    for _ in range(turns):
        await asyncio.sleep(0)


__all__ = [
    "TOPIC",
    "Node",
    "Publisher",
    "Subscriber",
    "World",
    "payloads_of",
    "position_of",
    "positions_of",
    "settle",
    "world",
]
