"""Hand-offs and balancing in the simulator: calls between brokers, load to balance, and checks."""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from broker.settings import BalanceLimits
from broker.topic.topic import Topic
from ledger.position import BEFORE_FIRST, Position
from magnetar.admin.values import BrokerLoad
from magnetar.entry import encode_batch
from magnetar.errors import ConnectionFailed, MagnetarError
from metadata.brokers import BrokerRegistration
from metadata.ledgers import LedgerState, decode_ledger
from metadata.paths import LEDGERS, RUNNING_BACKUP
from metadata.topics import Owner, decode_topic
from tests.sim import messages
from tests.sim.client_process import OPEN_TIMEOUT_S, Client, Stream
from tests.sim.network import SimNetwork

if TYPE_CHECKING:
    from tests.sim.broker_process import BrokerProcess
    from tests.sim.cluster_world import ClusterWorld

EAGER = BalanceLimits(
    moves_per_minute=600,
    min_load=1,
    trigger_delay_s=0.3,
    cooldown_s=0.5,
    interval_s=0.3,
    window_s=3,
    settle_s=0.2,
    stop_s=1.5,
    call_timeout_s=1.0,
)
OFF = BalanceLimits(moves_per_minute=0)
BALLAST_TOPICS = tuple(f"persistent://public/default/ballast-{number}" for number in range(3))
CALM_S = 2.0
HAND_OFF = "hand-off"


class SimPeer:
    """Another broker's `Peer`, over the simulated network."""

    def __init__(self, network: SimNetwork, broker: BrokerRegistration) -> None:
        self._network = network
        self._address = broker.address

    async def load(self) -> BrokerLoad:
        load: BrokerLoad = await self._call("load")
        return load

    async def expect(self, topic: str) -> None:
        await self._call("expect", topic)

    async def hand_off(self, topic: str, target_id: str) -> None:
        await self._call("hand_off", topic, target_id)

    async def take_over(self, topics: Sequence[str], owner_address: str) -> list[str]:
        return list(await self._call("take_over", tuple(topics), owner_address))

    async def drain(self, draining: bool) -> int:
        return int(await self._call("drain", draining))

    async def _call(self, method: str, *arguments: object) -> Any:
        inbox: asyncio.Queue[Any] = asyncio.Queue()
        link = await self._network.connect(self._address, inbox.put_nowait, lambda: None, 0.5)
        link.send_object(messages.PeerCall(method, arguments))
        try:
            async with asyncio.timeout(EAGER.call_timeout_s):
                response = await inbox.get()
        except TimeoutError:
            raise ConnectionFailed("no answer") from None
        finally:
            link.close()
        if isinstance(response, messages.Ended):
            raise response.error
        return response.result


class Ballast(Client):
    """A steady load on a topic of its own, so that the leader has something to balance."""

    def __init__(self, world: ClusterWorld, topic: str) -> None:
        super().__init__(world, topic.rpartition("/")[2])
        self.topic = topic

    async def use_stream(self, stream: Stream, relay: bool) -> None:
        stream.send(messages.OpenProducer(self.topic, "", 0, relay))
        opened, sequence_id = await stream.receive(OPEN_TIMEOUT_S), 0
        while True:
            batch = encode_batch(opened.name, sequence_id, [b""] * 20, publish_time_ms=1)
            sequence_id += 20
            stream.send(messages.Publish([batch]))
            await self.clock.sleep(0.2)
            await stream.receive(OPEN_TIMEOUT_S)


class HandOffWatch:
    """Checks M16 on the brokers' writes to the metadata."""

    def __init__(self, world: ClusterWorld) -> None:
        self._world = world
        self._owners: defaultdict[int, set[str]] = defaultdict(set)
        """For each ledger, the brokers that have owned its topic since it was listed."""
        self._moved_s = 0.0
        self._checkpoints: dict[tuple[str, Owner], Position] = {}
        """The last checkpoint that the old owner stored, by topic and successor."""
        self._chained, world.service.on_request = world.service.on_request, self._requested
        world.service.tree.observers.append(self._stored)

    def _stored(self, path: str, _before: bytes | None, after: bytes | None) -> None:
        if path.startswith("/topics/") and after and (record := decode_topic(after)).owner:
            for ledger_id in record.every_ledger:
                self._owners[ledger_id].add(record.owner.broker_id)

    def _requested(self, host: str, method: str, arguments: tuple[Any, ...]) -> None:
        self._chained(host, method, arguments)
        brokers = {one.name: one.broker for one in self._world.broker_processes}
        if method != "put" or (broker := brokers.get(host)) is None:
            return
        topics = {topic.name: topic for topic in broker.registry.all()}
        for name, topic in topics.items():
            stored = self._checkpoints.pop((name, topic.log.managed.owner), BEFORE_FIRST)
            if topic.state.checkpoint_position < stored:
                self._fail(f"{host} serves {name} without the last of its state")
        path, value = arguments[:2]
        if path.startswith(LEDGERS):
            ledger = decode_ledger(value)
            recovers = ledger.state is LedgerState.IN_RECOVERY
            if recovers and not self._may_recover(host, ledger.ledger_id):
                self._fail(f"{host} recovers ledger {ledger.ledger_id} of another broker's topic")
        elif path.startswith("/topics/") and value:
            self._record_written(host, value, topics)

    def _may_recover(self, host: str, ledger_id: int) -> bool:
        """An owner may, and so may a backup while no broker serves the topic (B1)."""
        if host in self._owners[ledger_id]:
            return True
        return RUNNING_BACKUP in self._world.service.tree.nodes and not any(
            ledger_id in topic.log.managed.record.every_ledger
            for process in self._world.broker_processes
            if process.running and process.broker
            for topic in process.broker.registry.all()
        )

    def _record_written(self, host: str, value: bytes, topics: dict[str, Topic]) -> None:
        world, record = self._world, decode_topic(value)
        if record.owner is None or record.owner.broker_id == host:
            return
        world.rare.counts[HAND_OFF] += 1
        self._moved_s = world.loop.time()
        if (topic := topics.get(record.name)) is not None:
            self._checkpoints[record.name, record.owner] = topic.state.checkpoint_position
        for ledger_id in (*(info.ledger_id for info in record.ledgers), *record.state_ledgers):
            ledger = world.audit.ledgers.get(ledger_id)
            if ledger is not None and ledger.state is not LedgerState.CLOSED:
                self._fail(f"{host} names a successor while ledger {ledger_id} is open")

    def _fail(self, what: str) -> None:
        self._world.violations.append(f"M16 {what}")

    async def drain_and_refill(self) -> None:
        """Check that a drained broker becomes empty, and gets topics again when it is resumed."""
        world, process = self._world, self._world.broker_processes[0]

        def ballast_there() -> int:
            records = (world.audit.topics[topic] for topic in BALLAST_TOPICS)
            return sum(bool(one.owner and one.owner.broker_id == process.name) for one in records)

        def empty() -> bool:
            return process.broker is not None and not len(process.broker.registry)

        def even_and_calm() -> bool:
            calm = world.loop.time() - self._moved_s > CALM_S
            return calm and 0 < ballast_there() < len(BALLAST_TOPICS)

        process.wants_to_drain = True
        await world.within("a drained broker is empty", 30.0, empty)
        process.wants_to_drain = False
        await world.within("the load is even and topics stay put", 30.0, even_and_calm)


async def operate(process: BrokerProcess) -> None:
    """Drain, resume or stop a broker as the faults demand, retrying until it accepts."""
    broker = process.broker
    assert broker is not None
    draining: bool | None = False
    while not process.wants_to_stop:
        if (wanted := process.wants_to_drain) != draining:
            draining = None
            with suppress(MagnetarError):
                await broker.balancer.drain(wanted)
                draining = wanted
        await process.clock.sleep(0.05)
    await broker.stop()
    process.exit("SIGTERM")
