"""Clusters in one process that can be backed up, restored and rebuilt."""

import shutil
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count, permutations

from magnetar import Client, InitialPosition
from magnetar.runtime.clock import SystemClock
from metadata.embedded.store import EmbeddedStore
from metadata.restorations import Restorations
from tests.bookie.memory_disk import MemoryDisk
from tests.broker.peers.sites import prompt_sharing
from tests.broker.topic.replication.clusters import LIMITS, POLL_S, TOPIC, Cluster
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

NAMESPACE = "public/default"


class Restorable(Cluster):
    """A cluster with a new address after each start, which peers learn through `introduce`."""

    def __init__(self, name, folder, limits=LIMITS) -> None:
        self._limits = limits
        self.name = name
        self._folders = (folder / f"{name}-{number}" for number in count())
        self._running = AsyncExitStack()

    async def start(self, metadata=None, disk=None, *, is_noticed=False) -> None:
        self._metadata, self._disk = next(self._folders), (disk or MemoryDisk()).crash()
        if metadata is not None:
            shutil.copytree(metadata, self._metadata)
        enter = self._running.enter_async_context
        store = EmbeddedStore.open(self._metadata)
        self.machine = await enter(InProcessCluster(seed=self.name, store=store, bookies=()))
        await self.machine.start_bookie("k1", self._disk)
        if is_noticed:
            session = self.machine.store.open_session()
            await Restorations(session).note_whole(SystemClock().wall_ms())
        self.node = await enter(self.machine.broker("b1", limits=self._limits))
        self.client = await enter(Client(f"magnetar://{self.node.address}"))
        self.admin = self.client.admin
        await self.admin.clusters.rename(self.name)

    async def stop(self):
        """Stop the cluster, and return its data as a backup."""
        await self._running.aclose()
        return self._metadata, self._disk

    async def back_up(self):
        backup = await self.stop()
        await self.start(*backup)
        return backup

    async def copy_while_running(self):
        """Return a backup. Call it only while nothing is written to the metadata."""
        copy = shutil.copytree(self._metadata, next(self._folders))
        return copy, self._disk.crash()

    async def restore(self, backup=(), *, is_noticed=False) -> None:
        """Restart from the backup, or with empty disks if there is none."""
        await self.stop()
        await self.start(*backup, is_noticed=is_noticed)

    async def consume(self, count, topic=TOPIC) -> list[str]:
        async with await self.client.subscribe(topic, "s") as consumer:
            messages = [await consumer.receive(30_000) for _ in range(count)]
            await consumer.acknowledge_many(messages)
        return [message.data.decode() for message in messages]

    async def fail_over(self):
        """Fail over to this cluster, and return the final status."""
        found = []

        async def is_done():
            found.append(await self.admin.clusters.failover(NAMESPACE, self.name))
            return not found[-1].waiting

        await eventually(is_done, pause_s=POLL_S)
        return found[-1]


async def introduce(*everyone: Restorable) -> None:
    for one, other in permutations(everyone, 2):
        known = other.name in one.node.broker.peers.names
        await (one.reconnect if known else one.connect)(other)
        await one.node.broker.peers.refresh()


async def settle(*everyone: Restorable, topic: str = TOPIC) -> None:
    await introduce(*everyone)
    for one in (*everyone, *everyone):
        await one.drained(topic)


@asynccontextmanager
async def two_sites(folder, limits=LIMITS, **policies):
    """Run the clusters east and west, with a replicated subscription `s`."""
    east, west = Restorable("east", folder, limits), Restorable("west", folder, limits)
    async with AsyncExitStack() as stack:
        stack.enter_context(prompt_sharing())
        for one in (east, west):
            await one.start()
            stack.push_async_callback(one.stop)
        await introduce(east, west)
        await east.set(
            **{
                "replication_clusters": "east,west",
                "replicate_subscriptions": True,
                "retention_minutes": -1,
                **policies,
            }
        )
        await eventually(lambda: west.admin.policies.get(namespace=NAMESPACE))
        await east.admin.topics.create(TOPIC)
        await east.admin.subscriptions.create(TOPIC, "s", InitialPosition.Earliest)
        await settle(east, west)
        yield east, west
