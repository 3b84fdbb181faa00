"""The requests that ZooKeeper receives when a broker takes topics over."""

import asyncio
import re
from collections import Counter
from functools import partial

import pytest
from kazoo.protocol.serialization import GetData

from metadata.zookeeper.store import ZooKeeperStore
from tests.features.cluster import client_of
from tests.support.cluster import BROKERS, ClusterOnDisk
from tests.support.waiting import eventually

TOPICS = 40
OF_ONE_TOPIC = re.compile("/topics/|/by-id/")


@pytest.mark.extended
async def test_the_requests_per_topic(zookeeper, tmp_path, monkeypatch):
    async def no_inventory(_):
        await asyncio.Event().wait()

    monkeypatch.setattr("broker.service.monitoring.inventory.TopicInventory.run", no_inventory)
    owner, successor = BROKERS
    connect = partial(ZooKeeperStore.connect, zookeeper.address, "/takeover-requests", 30)
    cluster = ClusterOnDisk(tmp_path, stopped=[successor], connect=connect)
    async with cluster, client_of(cluster) as client:
        names = [f"topic-{number}" for number in range(TOPICS)]
        producers = await asyncio.gather(*map(client.create_producer, names))
        await asyncio.gather(*(one.send(b"first") for one in producers))
        await cluster.restart(successor)
        kazoo, requests, reads = cluster.sessions[successor]._client, Counter(), []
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

        assert 3.5 <= len(reads) / TOPICS <= 7
        assert requests.total() / TOPICS <= 15, requests
