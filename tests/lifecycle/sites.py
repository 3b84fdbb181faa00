"""A cluster in this process that can be stopped, crashed, backed up and restored."""

import asyncio
import copy
import os
import re
import socket
from dataclasses import dataclass, field, replace
from random import Random

from broker.access.context import acting_as
from broker.api.requests import SYSTEM
from broker.node import BrokerNode
from broker.settings import (
    AccessSettings,
    BalanceLimits,
    BrokerLimits,
    ForwarderLimits,
    GatewayLimits,
    GroupLimits,
    MqttLimits,
    ReplicationLimits,
    RocketMqLimits,
)
from ledger.backup.limits import BackupLimits
from ledger.limits import LedgerLimits
from ledger.offload.limits import OffloadLimits
from magnetar import AuthenticationToken, Client
from magnetar.admin.admin import Admin
from magnetar.enums import AccessControlMode
from magnetar.runtime.clock import Clock, SystemClock
from magnetar.runtime.network import Address
from magnetar.tokens import Key
from metadata.embedded.store import Batch, EmbeddedStore, StoredState
from metadata.offloads import ObjectStoreRepository
from metadata.restorations import Restorations
from metadata.topics import all_topics
from metadata.tree import Node
from tests.bookie.memory_disk import MemoryDisk
from tests.lifecycle.restore_tool import restore_backup
from tests.lifecycle.verdict import TIMEOUT_S
from tests.memory_objects import MemoryObjects
from tests.sim.memory_index import MemoryIndex
from tests.support.cluster import SMALL_BOOKIE, InProcessCluster

SECRET_VARIABLE = "LIFECYCLE_TOKEN_KEY"
KEY = Key("HS256", b"a secret of thirty-two bytes or more")
ROOT_TOKEN = KEY.sign({"sub": "root"})
ACCESS = AccessSettings(AccessControlMode.ENFORCE, f"env:{SECRET_VARIABLE}", superusers=("root",))
BOOKIE = replace(SMALL_BOOKIE, only_copy=True, absent_for_s=0.2)
LIMITS = BrokerLimits(
    maintenance_interval_s=2,
    schedule_scan_interval_s=2,
    topic_scan_loads_per_second=1_000,
    topic_scan_reads_per_second=1_000,
    state_snapshot_records=4,
    listing_pause_s=0.05,
    close_grace_s=0.1,
    probe_timeout_s=10,
    partition_removal_delay_s=0,
    balance=BalanceLimits(settle_s=0.1, call_timeout_s=30, grow_delay_s=0, shrink_delay_s=0),
    replication=ReplicationLimits(
        acknowledgement_delay_s=0.01, heartbeat_s=5, retry_max_s=0.3, scan_interval_s=2
    ),
)
"""Limits with short intervals for periodic work, and without short timeouts."""
SMALL_BUDGET = replace(LIMITS, memory_budget_bytes=64 << 10)
"""The limits of every second broker, so that all steps meet evictions and waiting producers."""
GROUP_RETENTION_MS = 190_000
GROUPS = GroupLimits(
    initial_rebalance_delay_s=0, consumer_heartbeat_interval_s=0.3, retention_ms=GROUP_RETENTION_MS
)
OFFLOAD = OffloadLimits(block_bytes=5_000, retry_max_s=0.2, sweep_interval_s=2, missing_object_s=0)

PROTOCOLS = ("grpc", "kafka", "amqp", "mqtt")
"""The protocols whose clients stay connected, and so need the same port after a restart."""


def client_options(token: object = ROOT_TOKEN, clock: Clock | None = None) -> dict[str, object]:
    return {
        "clock": clock,
        "authentication": AuthenticationToken(token),
        "max_backoff_interval_ms": 200,
        "operation_timeout_seconds": max(30, TIMEOUT_S.get()),
        "connection_timeout_ms": 30_000,
        "site_switch_seconds": 3_600,
    }


class MemoryBackend:
    """An in-memory backend of the metadata store, which survives a restart."""

    def __init__(self) -> None:
        self.nodes: dict[str, tuple[bytes, int, int] | None] = {}
        self.next_session_id = 1

    def load(self) -> StoredState:
        nodes = {path: Node(*node) for path, node in self.nodes.items() if node is not None}
        return StoredState(nodes, {}, self.next_session_id)

    async def write(self, batch: Batch) -> None:
        self.nodes.update(batch.nodes)
        self.next_session_id = batch.next_session_id

    async def close(self) -> None:
        pass


@dataclass
class Data:
    """The content of a site's data folder and object store."""

    metadata: MemoryBackend = field(default_factory=MemoryBackend)
    disks: list[tuple[MemoryDisk, MemoryIndex]] = field(default_factory=lambda: _empty_disks(1))
    """One for each bookie."""
    objects: MemoryObjects = field(default_factory=MemoryObjects)
    inherited: frozenset[str] = frozenset()
    """The objects of the cluster from whose backup this one was restored."""

    def copy(self) -> Data:
        objects = MemoryObjects()
        objects.objects = dict(self.objects.objects)
        return Data(
            copy.deepcopy(self.metadata),
            [(disk.crash(), index.crash(index.unflushed_batches)) for disk, index in self.disks],
            objects,
            self.inherited,
        )

    def only_objects(self, *, with_offloaded: bool) -> Data:
        """Return what is left if all disks are lost: the backups, and perhaps the other objects."""
        objects = MemoryObjects()
        objects.objects = {
            key: content
            for key, content in self.objects.objects.items()
            if with_offloaded or key.startswith("backups/")
        }
        return Data(objects=objects, inherited=frozenset(objects.objects))


def _empty_disks(count: int) -> list[tuple[MemoryDisk, MemoryIndex]]:
    return [(MemoryDisk(), MemoryIndex()) for _ in range(count)]


def _reserved_port() -> socket.socket:
    """Bind a port without listening, so that no other process gets it while its broker is down."""
    reserved = socket.socket()
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    return reserved


class Site:
    """Metadata, bookies, and brokers that keep their addresses. Access control is enforced."""

    def __init__(
        self,
        name: str,
        brokers: int,
        random: Random,
        pulsar: bool = False,
        clock: Clock | None = None,
    ) -> None:
        self.name = name
        self.has_pulsar_port = pulsar
        self.data = Data()
        self._random = random
        self._clock = clock or SystemClock()
        self.crashed_ms = self.crashes = 0
        self._ports = [{name: _reserved_port() for name in PROTOCOLS} for _ in range(brokers)]
        self.cluster: InProcessCluster | None = None
        self._operator: Client | None = None

    def __str__(self) -> str:
        return self.name

    @property
    def brokers(self) -> range:
        return range(len(self._ports))

    @property
    def _nodes(self) -> list[BrokerNode]:
        """The running brokers, in the order of their numbers."""
        running = self.cluster.brokers if self.cluster else {}
        return [running[name] for name in sorted(running)]

    @property
    def addresses(self) -> str:
        return ",".join(str(Address(*ports["grpc"].getsockname())) for ports in self._ports)

    @property
    def kafka_addresses(self) -> list[Address]:
        return [node.kafka_address for node in self._nodes]

    @property
    def amqp_addresses(self) -> list[Address]:
        return [node.amqp_address for node in self._nodes]

    @property
    def mqtt_addresses(self) -> list[Address]:
        return [node.mqtt_address for node in self._nodes]

    @property
    def rocketmq_addresses(self) -> list[Address]:
        return [node.rocketmq_address for node in self._nodes]

    @property
    def pulsar_addresses(self) -> list[Address]:
        return [node.pulsar_address for node in self._nodes]

    @property
    def url(self) -> str:
        return f"magnetar://{self.addresses}"

    @property
    def operator(self) -> Client:
        """A superuser's client, which is replaced after every restart as a command's would be."""
        if self._operator is None:
            self._operator = Client(self.url, **client_options(clock=self._clock))
        return self._operator

    @property
    def admin(self) -> Admin:
        return self.operator.admin

    async def start(self, *, restored: bool = False) -> None:
        await self._start_storage(restored)
        for number in self.brokers:
            await self.start_broker(number)

    async def start_from(self, backup_id: str, bookies: int, min_brokers: int) -> None:
        """Start as a new cluster, from a backup in the object store. No address is given up."""
        self.data.disks = _empty_disks(bookies)
        while len(self._ports) < min_brokers:
            self._ports.append({name: _reserved_port() for name in PROTOCOLS})
        await self._start_storage(restored=False)
        session = self.cluster.store.open_session()
        await restore_backup(
            session, self.data.objects, backup_id, self._clock, self.cluster.new_random()
        )
        await session.close()
        for number in self.brokers:
            await self.start_broker(number)

    async def _start_storage(self, restored: bool) -> None:
        os.environ[SECRET_VARIABLE] = KEY.material.decode()
        store = EmbeddedStore(self.data.metadata, self._clock)
        store._load(self.data.metadata.load())
        self.cluster = InProcessCluster(
            bookies=(),
            store=store,
            clock=self._clock,
            seed=self._random,
            bookie=BOOKIE,
            default_timers=True,
        )
        await self.cluster.start()
        if restored:  # as a standalone does when its folder is a copy
            await Restorations(store.open_session()).note_whole(self._clock.wall_ms())
        await self._start_bookies()

    async def grow_to(self, bookies: int) -> None:
        """Add empty bookies until there are this many."""
        if len(self.data.disks) < bookies:
            self.data.disks += _empty_disks(bookies - len(self.data.disks))
            await self._start_bookies()

    async def _start_bookies(self) -> None:
        running = len(self.cluster.bookies)
        for number, (disk, index) in enumerate(self.data.disks[running:], running + 1):
            await self.cluster.start_bookie(f"k{number}", disk, index)

    async def stop(self, *, crash: bool = False) -> None:
        if self.cluster is not None:
            for name in [*self.cluster.brokers]:
                await self.stop_broker(int(name.removeprefix("b")), crash=crash)
            await self.cluster.close()

    async def start_broker(self, number: int) -> None:
        ports = {name: Address(*one.getsockname()) for name, one in self._ports[number].items()}
        await self.cluster.start_broker(
            f"b{number}",
            admin_listen=None,
            listen=ports["grpc"],
            limits=LIMITS if number % 2 else SMALL_BUDGET,
            ledger=LedgerLimits(max_stripe_entries=3),
            offload=OFFLOAD,
            backup=BackupLimits(max_pause_s=30, retry_delay_s=0.1),
            forwarding=ForwarderLimits(idle_timeout_s=1),
            gateway=GatewayLimits(producer_idle_s=0.1, timeout_s=max(30, TIMEOUT_S.get())),
            access=ACCESS,
            kafka_port=ports["kafka"].port,
            groups=GROUPS,
            amqp_port=ports["amqp"].port,
            mqtt_port=ports["mqtt"].port,
            mqtt=MqttLimits(retained_bytes=16 << 10),
            rocketmq_port=0,
            rocketmq=RocketMqLimits(check_after_s=0, check_interval_s=0.05),
            pulsar_port=0 if self.has_pulsar_port else None,
            object_store=self.data.objects,
        )

    async def stop_broker(self, number: int, *, crash: bool = False) -> None:
        operator, self._operator = self._operator, None
        if operator is not None:
            await operator.close()
        if crash:
            await self.cluster.kill(f"b{number}")
            self.crashed_ms = self._clock.wall_ms()
            self.crashes += 1
        else:
            await self.cluster.stop(f"b{number}")

    async def maintain(self, prefix: str = "") -> None:
        """Run the periodic maintenance of the loaded topics with this prefix now."""
        for broker in [node.broker for node in self.cluster.brokers.values()]:
            maintenance = broker.parts.maintenance
            if rounds := [*maintenance._maintaining.values()]:
                await asyncio.wait(rounds)
            for loaded in broker.registry.all():
                if loaded.name.startswith(prefix):
                    maintenance._maintain_soon(loaded)
            if rounds := [*maintenance._maintaining.values()]:
                await asyncio.wait(rounds)

    async def scan(self) -> None:
        """Load the topics whose deadlines have passed, and maintain those outside the model."""
        for node in self._nodes:
            await node.broker.topic_scanner.scan()
        await self.maintain("persistent://public/default/")

    async def expire(self) -> None:
        """Check for inactive topics and subscriptions. The first scan only starts their time."""
        for node in self._nodes * 3:
            await node.broker.topic_scanner.expire()
            await asyncio.sleep(0.002)

    def has_resizable(self) -> bool:
        return any(x.broker.balancer.leader._has_resizable() for x in self.cluster.brokers.values())

    async def act_as_leaders(self) -> None:
        """Let every broker decide about resizes at once, as if each took itself for the leader."""

        async def act(leader) -> None:
            await leader._resize_topics(await leader.collect())

        with acting_as(SYSTEM):
            await asyncio.gather(
                *(act(node.broker.balancer.leader) for node in self.cluster.brokers.values())
            )

    async def remove_drained(self, topic: str) -> None:
        """Do what the next scan of the topics would do."""
        brokers = [node.broker for node in self.cluster.brokers.values()]
        for broker in brokers:
            for loaded in broker.registry.all():
                if loaded.is_draining and not loaded.closing:
                    await loaded.log.managed.roll()  # retention would wait until it is idle
                    await broker.parts.maintenance.maintain(loaded)
        await brokers[0].topic_scanner.remove_drained(topic)

    async def unneeded_objects(self) -> list[str]:
        """Return the keys that nothing names, except those from before a restore (O6)."""
        session = self.cluster.sessions["b0"]
        if (record := await ObjectStoreRepository(session).read()) is None:
            return []
        needed = {f"{record.folder}/{record.marker}"} | {
            f"{record.folder}/ledgers/{info.ledger_id}/{info.offload.name}"
            async for topic in all_topics(session)
            for info in topic.ledgers
            if info.offload is not None
        }
        generation = (await Restorations(session).read()).end
        own = re.compile(rf"{record.folder}/(marker-|ledgers/\d+/){generation:x}-")
        return [key for key in self.data.objects.objects.keys() - needed if own.match(key)]

    async def close(self) -> None:
        try:
            await self.stop()
        finally:
            for ports in self._ports:
                for port in ports.values():
                    port.close()
