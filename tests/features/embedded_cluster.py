"""Metadata, bookies and brokers in this process, on real disks and loopback ports."""

from __future__ import annotations

import os
import random
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from bookie.node import BookieNode
from bookie.rocks_index import RocksIndex
from bookie.settings import BookieSettings
from broker.node import BrokerNode
from broker.settings import AccessSettings, BrokerLimits, BrokerSettings, GroupLimits
from demo.owner import owner_address
from demo.ports import LOOPBACK, free_port
from magnetar.ids import BookieId, BrokerId
from magnetar.runtime.clock import Clock, SystemClock
from magnetar.runtime.network import Address
from metadata.cluster import initialize_cluster
from metadata.embedded.store import EmbeddedSession, EmbeddedStore
from serverlib.runtime.file_disk import FileDisk
from serverlib.runtime.tcp import TcpNetwork
from tenants.policies import TopicPolicies
from tests.metadata.backups import copy_of, restored

BOOKIES = ("bookie-1", "bookie-2", "bookie-3")
BROKERS = ("broker-1", "broker-2")


class MovedClock(SystemClock):
    """The machine's clock, whose wall time can be moved."""

    def __init__(self) -> None:
        self.wall_offset_ms = 0

    def wall_ms(self) -> int:
        return super().wall_ms() + self.wall_offset_ms


@dataclass(frozen=True, slots=True)
class Options:
    """The policies, access control, broker limits and bookie settings of an embedded cluster."""

    policies: TopicPolicies = field(default_factory=TopicPolicies)
    limits: BrokerLimits = field(default_factory=lambda: BrokerLimits(maintenance_interval_s=0.5))
    bookie: BookieSettings = field(
        default_factory=lambda: BookieSettings(BookieId("any"), gc_interval_s=1.0, absent_for_s=1.0)
    )
    access: AccessSettings = field(default_factory=AccessSettings)
    groups: GroupLimits = field(default_factory=GroupLimits)
    amqp_port: int | None = None
    kafka_port: int | None = None
    mqtt_port: int | None = None
    rocketmq_port: int | None = None


class EmbeddedCluster:
    """A `FeatureCluster` in this process, used as an asynchronous context manager."""

    in_process = True

    def __init__(self, directory: Path, options: Options | None = None, brokers=()) -> None:
        self._directory = directory
        self._started_brokers = brokers or BROKERS
        self._options = options or Options()
        self._network, self.clock = TcpNetwork(), MovedClock()
        self._chance = random.Random(1)
        self._ports = {name: free_port() for name in (*BOOKIES, *BROKERS)}
        self.bookies: dict[str, BookieNode] = {}
        self.brokers: dict[str, BrokerNode] = {}
        self._sessions: dict[str, EmbeddedSession] = {}
        self._stacks: dict[str, AsyncExitStack] = {}
        self.metadata: EmbeddedStore | None = None

    async def __aenter__(self) -> EmbeddedCluster:
        self.metadata = EmbeddedStore.open(None, self.clock)
        session = self.metadata.open_session()
        await initialize_cluster(session, random_bytes=self._chance.randbytes, clock=self.clock)
        await session.close()
        for name in (*BOOKIES, *self._started_brokers):
            await self.restart(name)
        return self

    async def __aexit__(self, *_: object) -> None:
        for name in (*BROKERS, *BOOKIES):
            if name in self._stacks:
                await self._stop(name)
        assert self.metadata is not None
        await self.metadata.close()

    async def _stop(self, name: str) -> None:
        node = self.brokers.pop(name, None) or self.bookies.pop(name)
        await node.stop()
        await self._sessions.pop(name).close()
        await self._stacks.pop(name).aclose()

    @property
    def service_url(self) -> str:
        return "magnetar://" + ",".join(map(self.address_of, BROKERS))

    @property
    def broker_names(self) -> tuple[str, ...]:
        return BROKERS

    @property
    def bookie_names(self) -> tuple[str, ...]:
        return BOOKIES

    def address_of(self, broker: str) -> str:
        return f"{LOOPBACK}:{self._ports[broker]}"

    async def owner_of(self, topic: str) -> str:
        addresses = [str(node.address) for node in self.brokers.values()]
        found = await owner_address(addresses, topic)
        return next(name for name, node in self.brokers.items() if str(node.address) == found)

    async def kill(self, name: str) -> None:
        stack = self._stacks.pop(name)
        broker = self.brokers.pop(name, None)
        if broker is not None:
            await broker.abort()
        else:
            await self.bookies.pop(name).stop()
        await self._sessions.pop(name).close()
        await stack.aclose()

    async def restart(self, name: str) -> None:
        assert self.metadata is not None
        session = self._sessions[name] = self.metadata.open_session()
        self._stacks[name] = AsyncExitStack()
        await (self._start_bookie if name in BOOKIES else self._start_broker)(name, session)

    async def backup(self):
        return await copy_of(self.metadata.open_session())

    async def restore(self, backup) -> None:
        """Kill the servers, so that they write no checkpoint, and start them with the backup."""
        brokers = [*self.brokers]
        for name in (*brokers, *BOOKIES):
            await self.kill(name)
        await self.metadata.close()
        self.metadata = await restored(backup)
        for name in (*BOOKIES, *brokers):
            await self.restart(name)

    async def silence(self, broker: str) -> None:
        assert self.metadata is not None
        session = self._sessions[broker]
        session.suspend()
        await self.metadata.end_session(session.session_id)

    def suspend_sessions(self) -> None:
        """Cut every server off from the metadata store."""
        for session in self._sessions.values():
            session.suspend()

    async def wake(self, broker: str) -> None:
        """Do nothing, because a silenced broker in this process stays cut off."""

    async def _start_bookie(self, name: str, session: EmbeddedSession) -> None:
        folder = self._directory / name
        for part in ("log", "index"):
            (folder / part).mkdir(parents=True, exist_ok=True)
        disk, index = FileDisk(folder / "log"), RocksIndex(folder / "index")
        self._stacks[name].callback(disk.close)
        self._stacks[name].callback(index.close)
        node = self.bookies[name] = BookieNode(
            replace(
                self._options.bookie,
                bookie_id=BookieId(name),
                listen=Address(LOOPBACK, self._ports[name]),
            ),
            session,
            self._network,
            disk,
            index,
            self.clock,
            self._chance,
            on_fatal=_never,
        )
        await node.start()

    async def _start_broker(self, name: str, session: EmbeddedSession) -> None:
        node = self.brokers[name] = BrokerNode(
            BrokerSettings(
                BrokerId(name),
                listen=Address(LOOPBACK, self._ports[name]),
                limits=self._options.limits,
                access=self._options.access,
                groups=self._options.groups,
                amqp_port=self._options.amqp_port,
                kafka_port=self._options.kafka_port,
                mqtt_port=self._options.mqtt_port,
                rocketmq_port=self._options.rocketmq_port,
            ),
            session,
            self._network,
            self.clock,
            self._chance,
            defaults=self._options.policies,
        )
        await node.start()

    def bookie_bytes(self) -> dict[str, int]:
        return {name: folder_bytes(self._directory / name / "log") for name in BOOKIES}

    async def live_bytes(self) -> dict[str, int]:
        return {name: node.storage.files.usage.total_bytes for name, node in self.bookies.items()}

    def resident_bytes(self, name: str) -> int:
        return resident_bytes_of(os.getpid())


def folder_bytes(folder: Path) -> int:
    """Return the total size of the folder's files, ignoring those that vanish meanwhile."""
    found = 0
    for file in folder.iterdir():
        with suppress(FileNotFoundError):
            found += file.stat().st_size
    return found


def resident_bytes_of(pid: int) -> int:
    """Return the resident memory of a process."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


def _never(error: BaseException) -> None:
    raise AssertionError("a bookie's disk failed") from error


def clock_of(cluster: EmbeddedCluster) -> Clock:
    """Return the clock that all servers of the cluster share."""
    return cluster.clock
