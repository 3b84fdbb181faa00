"""The requests that ZooKeeper receives when a broker takes topics over."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from contextlib import AsyncExitStack

import pytest
from kazoo.protocol.serialization import GetData

from broker.settings import BrokerLimits
from metadata.cluster import initialize_cluster
from metadata.zookeeper.store import ZooKeeperStore
from tests.features.cluster import client_of
from tests.features.embedded_cluster import BOOKIES, BROKERS, EmbeddedCluster, Options
from tests.support.waiting import eventually

TOPICS = 40
OF_ONE_TOPIC = re.compile("/topics/|/by-id/")


class _ClusterOnZooKeeper(EmbeddedCluster):
    address = ""

    async def _connect(self) -> ZooKeeperStore:
        return await ZooKeeperStore.connect(self.address, "/takeover-requests", 30)

    async def __aenter__(self):
        session = await self._connect()
        await initialize_cluster(session, random_bytes=self._chance.randbytes, clock=self.clock)
        await session.close()
        for name in (*BOOKIES, BROKERS[0]):
            await self.restart(name)
        return self

    async def __aexit__(self, *_: object) -> None:
        for name in (*self.brokers, *self.bookies):
            await self.kill(name)

    async def restart(self, name: str) -> None:
        session = self._sessions[name] = await self._connect()
        self._stacks[name] = AsyncExitStack()
        await (self._start_bookie if name in BOOKIES else self._start_broker)(name, session)


@pytest.mark.extended
async def test_the_requests_per_topic(zookeeper, tmp_path, monkeypatch):
    async def no_inventory(_):
        await asyncio.Event().wait()

    monkeypatch.setattr("broker.service.monitoring.inventory.TopicInventory.run", no_inventory)
    limits = BrokerLimits(maintenance_interval_s=3_600)
    cluster = _ClusterOnZooKeeper(tmp_path, Options(limits=limits))
    cluster.address, (owner, successor) = zookeeper.address, BROKERS
    async with cluster, client_of(cluster) as client:
        names = [f"topic-{number}" for number in range(TOPICS)]
        producers = await asyncio.gather(*map(client.create_producer, names))
        await asyncio.gather(*(one.send(b"first") for one in producers))
        await cluster.restart(successor)
        kazoo, requests, reads = cluster._sessions[successor]._client, Counter(), []
        send = kazoo._call

        def counting(request, result):
            requests[type(request).__name__] += 1
            for one in getattr(request, "_operations", [request]):
                if isinstance(one, GetData) and OF_ONE_TOPIC.search(one.path):
                    reads.append(one.path)
            return send(request, result)

        kazoo._call = counting

        # Until the owner is gone, each retry of a lookup would read the topic's record again.
        broker = cluster.brokers[successor].broker
        lookup = broker.lookup

        async def lookup_once_the_owner_is_gone(*arguments, **options):
            await eventually(lambda: len(broker.directory.all()) == 1)
            return await lookup(*arguments, **options)

        await eventually(lambda: len(broker.directory.all()) == 2)
        monkeypatch.setattr(broker, "lookup", lookup_once_the_owner_is_gone)

        await cluster.kill(owner)
        await asyncio.gather(*(one.send(b"again") for one in producers))

        assert 5 <= len(reads) / TOPICS <= 8.5
        assert requests.total() / TOPICS <= 15, requests
