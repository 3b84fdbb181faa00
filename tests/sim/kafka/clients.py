"""An idempotent producer that resends what is unconfirmed, and members of a consumer group."""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import product
from typing import NamedTuple

from broker.cluster.ownership.ownership import OwnerDecision, Verdict
from broker.features.groups.coordinator import topic_of
from broker.protocols.kafka.apis import SIZE, Header
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import commits, groups
from magnetar.errors import ConnectionFailed
from magnetar.runtime.network import Address
from magnetar.topic import TopicName
from tests.sim.broker_process import BROKER_PORT
from tests.sim.client_process import Stream
from tests.sim.compaction.clients import Client
from tests.sim.kafka import wire
from tests.sim.log_owner import TOPIC
from tests.sim.resize.broker import call

KAFKA_PORT = 9092
NAME = TopicName.parse(TOPIC).local
GROUP = "g"
COORDINATOR = TopicName.parse(topic_of(GROUP)).full
WINDOW = 4
TIMEOUT_S = 3.0
SESSION_MS = 1_000


class Session:
    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._received = b""
        self.waiting: deque[Header] = deque()

    async def connect(self, host: str) -> Session:
        await self._stream.open(Address(host, KAFKA_PORT))
        return self

    def send(self, request: object, version: int | None = None) -> None:
        self.waiting.append(header := wire.header_for(request, version))
        self._stream.send(wire.request_frame(header, request))

    async def receive(self):
        self._received = self._received or bytes(await self._stream.receive(TIMEOUT_S))
        end = SIZE.size + SIZE.unpack_from(self._received)[0]
        frame, self._received = self._received[SIZE.size : end], self._received[end:]
        return wire.parse_response(self.waiting.popleft(), frame)

    async def call(self, request: object, version: int | None = None):
        self.send(request, version)
        return await self.receive()


def succeeded(result):
    if result.error:
        raise ConnectionFailed(KafkaCode(result.error).name)
    return result


class Send(NamedTuple):
    content: bytes
    values: list[bytes]


class Producer(Client):
    def __init__(self, world, name: str, producer_id: int) -> None:
        super().__init__(world, name)
        self.pending: deque[Send] = deque()
        self._id, self._epoch, self._sequence, self._sent = producer_id, 0, 0, 0

    async def work(self, owner: Address, stream: Stream) -> None:
        session, is_healed = await Session(stream).connect(owner.host), lambda: self.world.healed
        while is_healed() or self.random.random() > 0.03:
            await self.clock.sleep(self.random.uniform(0.0, 0.02))
            if len(session.waiting) == len(self.pending) and not self.world.enough_published():
                self.pending.append(self._next())
            if len(session.waiting) < min(len(self.pending), WINDOW):
                content = self.pending[len(session.waiting)].content
                is_damaged = not is_healed() and self.random.random() < 0.03
                session.send(wire.produce(NAME, content[:-2] + b"?\0" if is_damaged else content))
            if len(session.waiting) == WINDOW or (session.waiting and self.random.random() < 0.5):
                result = succeeded((await session.receive()).topics[0].partitions[0])
                self.reference.confirm(result.base_offset, self.pending.popleft().values)

    def _next(self) -> Send:
        if not self.pending and self._sent and self.random.random() < 0.3:
            self._epoch, self._sequence = self._epoch + 1, 0
        count, first = self.random.randint(1, 3), self._sequence
        values = [f"{self.name}/{self._sent + n}".encode() for n in range(count)]
        self._sent, self._sequence = self._sent + count, first + count
        ids = {"producer_id": self._id, "producer_epoch": self._epoch, "base_sequence": first}
        return Send(wire.batch(*values, **ids), values)


class Consumer(Client):
    """Joins as a new member after each error. The leader assigns the partition to any member."""

    async def work(self, owner: Address, stream: Stream) -> None:
        coordinator = Stream(self)
        try:
            group = await Session(coordinator).connect(self.random.choice(self.world.brokers).name)
            await self._be_member(group, await Session(stream).connect(owner.host))
        finally:
            coordinator.close()

    async def _be_member(self, group: Session, leader: Session) -> None:
        member_id = ""
        while True:
            protocols = [groups.GroupProtocol("any")]
            join = groups.JoinGroupRequest(
                GROUP, SESSION_MS, SESSION_MS, member_id, None, "t", protocols
            )
            joined = succeeded(await group.call(join, version=3))
            member_id, member = joined.member_id, (GROUP, joined.generation, joined.member_id)
            chosen = self.random.sample(joined.members, min(len(joined.members), 1))
            assignments = [groups.Assignment(one.member_id, b"0") for one in chosen]
            synced = await group.call(groups.SyncGroupRequest(*member, assignments=assignments))
            if synced.error != KafkaCode.REBALANCE_IN_PROGRESS:
                await self._consume(group, leader, member, bool(succeeded(synced).assignment))

    async def _consume(self, group: Session, leader: Session, member: tuple, has_it: bool) -> None:
        offset = await self.committed(group) if has_it else None
        while await self.is_member(group, member, offset):
            if not has_it:
                await self.clock.sleep(0.1)
                continue
            result = await self._fetch(leader, offset, 100)
            if values := wire.values_in(succeeded(result).records):
                self.reference.read(offset, values)
                offset = max(values) + 1
                await self._fetch(group, max(self.reference.log) + 1, 0)  # as with old metadata
                earlier_commits = len(self.reference.commit_generations)
                if not self.world.healed and self.random.random() < 0.02:
                    await self.clock.sleep(3 * SESSION_MS / 1000)  # another member takes over
                meanwhile = self.reference.commit_generations[earlier_commits:]
                topics = [commits.CommitTopic(NAME, [commits.CommitPartition(0, offset)])]
                confirmed = self.reference.committing(offset)
                response = await group.call(commits.OffsetCommitRequest(*member, topics=topics))
                succeeded(response.topics[0].partitions[0])
                confirmed()
                self.reference.member_committed(member[1], after=meanwhile)

    async def is_member(self, group: Session, member: tuple, _offset: int | None) -> bool:
        return not (await group.call(groups.HeartbeatRequest(*member))).error

    async def _fetch(self, broker: Session, offset: int, wait_ms: int):
        result = (
            (await broker.call(wire.fetch(NAME, [offset], wait_ms, 300))).topics[0].partitions[0]
        )
        if result.error == KafkaCode.OFFSET_OUT_OF_RANGE:
            self.reference.violations.append(f"offset {offset} was refused as out of range")
        return result

    async def committed(self, group: Session) -> int:
        check = self.reference.fetching()
        request = commits.OffsetFetchRequest(GROUP, [commits.WantedOffsets(NAME, [0])])
        offset = max(succeeded(await group.call(request, 7)).topics[0].partitions[0].offset, 0)
        check(offset)
        return offset


class Mover(Client):
    """Makes a broker take the partition or the coordinator from an owner that is running."""

    topics = (TOPIC, COORDINATOR, COORDINATOR)

    async def work(self, _owner: Address, _stream: Stream) -> None:
        await self.clock.sleep(self.random.uniform(0.2, 0.8))
        if not self.world.healed:
            name = self.random.choice(self.topics)
            address = Address(self.random.choice(self.world.brokers).name, BROKER_PORT)
            # A coordinator without bookies must confirm no commit that its successor lacks (K5).
            is_cut_off = name != TOPIC and self.random.random() < 0.3
            others = [one.name for one in self.world.brokers if one.name != address.host]
            with cut_off_from_bookies(self.world, others * is_cut_off):
                await self.clock.sleep(0.3 * is_cut_off)
                await call(self.network, address, partial(take, name))


class PartitionMover(Mover):
    """Leaves the coordinator alone, so that a removed member's late commit can still reach it."""

    topics = (TOPIC,)


class CommitInterrupter(Client):
    """Cuts the coordinator off while a member is committing, and lets another take over."""

    is_done = False

    async def work(self, _owner: Address, _stream: Stream) -> None:
        before = self.reference.committed
        await self.clock.sleep(0.05)
        if self.is_done or self.reference.committed == before:
            return
        is_first = await call(self.network, Address("b0", BROKER_PORT), _has_coordinator)
        broker, other = ("b0", "b1") if is_first else ("b1", "b0")
        self.is_done = self.world.healed
        with cut_off_from_bookies(self.world, [broker]):
            await self.clock.sleep(0.3)
            await call(self.network, Address(other, BROKER_PORT), partial(take, COORDINATOR))
        await self.clock.sleep(2.0)


async def _has_coordinator(there) -> bool:
    return there.broker.registry.get(COORDINATOR) is not None


@contextmanager
def cut_off_from_bookies(world, brokers: list[str]) -> Iterator[None]:
    pairs = [*product(brokers, (one.name for one in world.bookies))]
    for pair in pairs:
        world.fabric.block(*pair)
    try:
        yield
    finally:
        for pair in pairs:
            world.fabric.unblock(*pair)


async def take(name: str, there) -> None:
    owner = (await there.broker.catalog.existing(TopicName.parse(name))).owner
    await there.broker.registry.obtain(name, OwnerDecision(Verdict.HERE, former=owner))
