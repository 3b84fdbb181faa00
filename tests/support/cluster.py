"""Real bookies and brokers in the test's process, on loopback ports."""

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any, Self

from bookie.node import BookieNode
from bookie.rocks_index import RocksIndex
from bookie.settings import BookieSettings
from broker.node import BrokerNode
from broker.settings import BrokerSettings
from magnetar.errors import NotFound
from magnetar.ids import BookieId, BrokerId
from magnetar.runtime.clock import Clock, SystemClock
from magnetar.runtime.network import Address
from metadata.cluster import initialize_cluster, read_cluster
from metadata.embedded.store import EmbeddedStore
from metadata.store import MetadataStore
from server.local.owner import owner_address
from server.local.ports import LOOPBACK, free_port
from serverlib.runtime.file_disk import FileDisk
from serverlib.runtime.tcp import TcpNetwork
from serverlib.runtime.tls import Tls
from tenants.policies import TopicPolicies
from tests.bookie.harness import LIMITS
from tests.bookie.memory_disk import MemoryDisk
from tests.metadata.backups import Nodes, copy_of, restored
from tests.sim.memory_index import MemoryIndex
from tests.support.sizes import folder_bytes, resident_bytes_of
from tests.support.timers import without_default_timers

ANY_PORT = Address(LOOPBACK, 0)
ONE_COPY = TopicPolicies(ensemble_size=1, write_quorum=1, ack_quorum=1)
SMALL_BOOKIE = BookieSettings(BookieId("any"), limits=LIMITS)
COLLECTING_BOOKIE = BookieSettings(BookieId("any"), gc_interval_s=1.0, absent_for_s=1.0)
"""A bookie that soon notices ledgers that the metadata lacks."""
BOOKIES = ("bookie-1", "bookie-2", "bookie-3")
BROKERS = ("broker-1", "broker-2")


class MovableClock(SystemClock):
    """The machine's clock, whose wall time can be moved."""

    wall_offset_ms = 0

    def wall_ms(self) -> int:
        return super().wall_ms() + self.wall_offset_ms


class InProcessCluster:
    """A metadata store with bookies and brokers, used as an asynchronous context manager.

    Args:
        bookies: The names of the bookies to start.
        brokers: The names of the brokers to start. `broker` and `start_broker` add others.
        store: An embedded store to continue from. The cluster closes it.
        connect: A function that opens a session of another metadata store, such as ZooKeeper.
        directory: A folder for the bookies' files, which are otherwise in memory.
        clock: The clock of all servers. The default is a `MovableClock`.
        seed: The source of all random numbers. Clusters with the same seed have the same id.
        policies: The brokers' default policies.
        bookie: The settings of each bookie.
        default_timers: Whether the timers in `tests.support.timers` keep the product's defaults.
        broker_settings: Arguments of `start_broker` for each broker.
    """

    def __init__(
        self,
        *,
        bookies: Sequence[str] = ("k1",),
        brokers: Sequence[str] = (),
        store: EmbeddedStore | None = None,
        connect: Callable[[], Awaitable[MetadataStore]] | None = None,
        directory: Path | None = None,
        clock: Clock | None = None,
        seed: int | str | Random = 1,
        policies: TopicPolicies = ONE_COPY,
        bookie: BookieSettings = SMALL_BOOKIE,
        default_timers: bool = False,
        **broker_settings: Any,
    ) -> None:
        self.clock = clock or MovableClock()
        self.store = None if connect else store or EmbeddedStore.open(None, self.clock)
        self.bookies: dict[str, BookieNode] = {}
        self.brokers: dict[str, BrokerNode] = {}
        self.sessions: dict[str, MetadataStore] = {}
        self._first_bookies = bookies
        self._first_brokers = brokers
        self._connect = connect
        self._directory = directory
        self._random = seed if isinstance(seed, Random) else Random(seed)
        self._policies = policies
        self._bookie_settings = bookie
        self._broker_settings = broker_settings
        self._has_default_timers = default_timers
        self._fixed_addresses: dict[str, Address] = {}
        self._memory_disks: dict[str, tuple[MemoryDisk, MemoryIndex]] = {}
        self._resources: dict[BookieNode | BrokerNode, AsyncExitStack] = {}

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def start(self) -> None:
        """Initialize the metadata if it is new, and start the first servers."""
        session = await self.open_session()
        try:
            await read_cluster(session)
        except NotFound:
            await initialize_cluster(session, random_bytes=self._random.randbytes, clock=self.clock)
        finally:
            await session.close()
        for name in self._first_bookies:
            await self.start_bookie(name)
        for name in self._first_brokers:
            await self.start_broker(name)

    async def close(self) -> None:
        """Stop the brokers, the bookies and the store, even if one of them raises an error."""
        async with AsyncExitStack() as stack:
            if self.store is not None:
                stack.push_async_callback(self.store.close)
            for name in (*self.bookies, *self.brokers):
                stack.push_async_callback(self.stop, name)

    async def open_session(self) -> MetadataStore:
        return await self._connect() if self._connect else self.store.open_session()

    def new_random(self) -> Random:
        """Return a new generator, so that no restart or restore repeats earlier random numbers."""
        return Random(self._random.getrandbits(64))

    async def start_bookie(
        self, name: str, disk: MemoryDisk | None = None, index: MemoryIndex | None = None
    ) -> BookieNode:
        """Start a bookie, with the given data or with that of an earlier bookie of this name."""
        resources = AsyncExitStack()
        if self._directory is None:
            if disk is not None or name not in self._memory_disks:
                self._memory_disks[name] = (disk or MemoryDisk(), index or MemoryIndex())
            disk, index = self._memory_disks[name]
        else:
            folder = self._directory / name
            for part in ("log", "index"):
                (folder / part).mkdir(parents=True, exist_ok=True)
            disk = resources.enter_context(closing(FileDisk(folder / "log")))
            index = resources.enter_context(closing(RocksIndex(folder / "index")))
        settings = replace(
            self._bookie_settings,
            bookie_id=BookieId(name),
            listen=self._fixed_addresses.get(name, ANY_PORT),
        )
        node = BookieNode(
            settings if self._has_default_timers else without_default_timers(settings),
            await self._session_for(name, resources),
            TcpNetwork(),
            disk,
            index,
            self.clock,
            self.new_random(),
            on_fatal=_raise_disk_failure,
        )
        self.bookies[name] = node
        await self._start_node(name, node, resources)
        return node

    async def start_broker(self, name: str, **settings: Any) -> BrokerNode:
        """Start a broker. `settings` are `tls`, `object_store` and fields of `BrokerSettings`."""
        given = {
            "listen": self._fixed_addresses.get(name, ANY_PORT),
            "admin_listen": ANY_PORT,
            **self._broker_settings,
            **settings,
        }
        fields = {key: value for key, value in given.items() if value is not None}
        object_store = fields.pop("object_store", None)
        tls = Tls(fields.pop("tls")) if "tls" in fields else None
        if tls is not None and not tls.required:
            fields["tls_port"] = 0
        complete = BrokerSettings(BrokerId(name), **fields)
        resources = AsyncExitStack()
        node = BrokerNode(
            complete if self._has_default_timers else without_default_timers(complete),
            await self._session_for(name, resources),
            TcpNetwork(),
            self.clock,
            self.new_random(),
            defaults=self._policies,
            tls=tls,
            object_store=object_store,
        )
        self.brokers[name] = node
        await self._start_node(name, node, resources)
        return node

    @asynccontextmanager
    async def broker(self, name: str, **settings: Any) -> AsyncIterator[BrokerNode]:
        """Run a broker for the duration of a block."""
        node = await self.start_broker(name, **settings)
        try:
            yield node
        finally:
            if node in self._resources:
                await self._end_node(name, node, node.stop)

    async def stop(self, name: str) -> None:
        """Shut a broker or a bookie down in an orderly way."""
        node = self.brokers.get(name) or self.bookies[name]
        await self._end_node(name, node, node.stop)

    async def kill(self, name: str) -> None:
        """End a broker without closing its topics. A bookie can only be stopped."""
        if node := self.brokers.get(name):
            await self._end_node(name, node, node.abort)
        else:
            await self.stop(name)

    async def _session_for(self, name: str, resources: AsyncExitStack) -> MetadataStore:
        session = await self.open_session()
        self.sessions[name] = session
        resources.push_async_callback(session.close)
        return session

    async def _start_node(
        self, name: str, node: BookieNode | BrokerNode, resources: AsyncExitStack
    ) -> None:
        self._resources[node] = resources
        try:
            await node.start()
        except BaseException:
            await self._end_node(name, node, node.stop)
            raise

    async def _end_node(
        self, name: str, node: BookieNode | BrokerNode, end: Callable[[], Awaitable[None]]
    ) -> None:
        for running in (self.brokers, self.bookies):
            if running.get(name) is node:  # a later broker may have taken the name
                del running[name], self.sessions[name]
        async with self._resources.pop(node):
            await end()


class ClusterOnDisk(InProcessCluster):
    """Three bookies with real files and the default quorums, and brokers without an HTTP port.

    It is the `FeatureCluster` of this process, so servers keep their ports across restarts. The
    brokers in `stopped` are part of the service URL, but wait for `restart`.
    """

    in_process = True
    bookie_names = BOOKIES

    def __init__(
        self,
        directory: Path,
        *,
        brokers: Sequence[str] = BROKERS,
        stopped: Sequence[str] = (),
        **options: Any,
    ) -> None:
        defaults = {
            "policies": TopicPolicies(),
            "bookie": BookieSettings(BookieId("any")),
            "admin_listen": None,
        }
        super().__init__(
            directory=directory,
            bookies=BOOKIES,
            brokers=[name for name in brokers if name not in stopped],
            **defaults | options,
        )
        self.broker_names = tuple(brokers)
        for name in (*BOOKIES, *brokers):
            self._fixed_addresses[name] = Address(LOOPBACK, free_port())

    @property
    def service_url(self) -> str:
        return "magnetar://" + ",".join(map(self.address_of, self.broker_names))

    def address_of(self, broker: str) -> str:
        return str(self._fixed_addresses[broker])

    async def owner_of(self, topic: str) -> str:
        names = {str(node.address): name for name, node in self.brokers.items()}
        return names[await owner_address([*names], topic)]

    async def restart(self, name: str) -> None:
        await (self.start_bookie(name) if name in BOOKIES else self.start_broker(name))

    async def backup(self) -> Nodes:
        return await copy_of(self.store.open_session())

    async def restore(self, backup: Nodes, *, crash: bool = True) -> None:
        """Restart the servers with a backup of the metadata. A crash writes no checkpoint."""
        brokers = [*self.brokers]
        for name in (*brokers, *BOOKIES):
            await (self.kill(name) if crash else self.stop(name))
        await self.store.close()
        self.store = await restored(backup)
        for name in (*BOOKIES, *brokers):
            await self.restart(name)

    async def silence(self, broker: str) -> None:
        session = self.sessions[broker]
        session.suspend()
        await self.store.end_session(session.session_id)

    async def wake(self, broker: str) -> None:
        """Do nothing, because a silenced broker in this process stays cut off."""

    def suspend_sessions(self) -> None:
        """Cut every server off from the metadata store."""
        for session in self.sessions.values():
            session.suspend()

    def bookie_bytes(self) -> dict[str, int]:
        return {name: folder_bytes(self._directory / name / "log") for name in BOOKIES}

    async def live_bytes(self) -> dict[str, int]:
        return {name: node.storage.live_bytes() for name, node in self.bookies.items()}

    def resident_bytes(self, name: str) -> int:
        return resident_bytes_of(os.getpid())


def _raise_disk_failure(error: BaseException) -> None:
    raise AssertionError("a bookie's disk failed") from error
