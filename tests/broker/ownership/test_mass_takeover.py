"""The work that a client and a broker do when the owner of many topics dies."""

from __future__ import annotations

import asyncio
from collections import Counter

from broker.ownership.topic_registry import TopicRegistry
from magnetar.links.channels import Channels
from tests.features.cluster import client_of
from tests.features.embedded_cluster import EmbeddedCluster

TOPICS = 60


async def test_connections_and_concurrent_loads_do_not_grow_with_the_topics(tmp_path, monkeypatch):
    monkeypatch.setattr("broker.ownership.topic_registry.CONCURRENT_LOADS", 8)
    monkeypatch.setattr("broker.ownership.topic_registry.SLOW_LOAD_S", 3_600)
    opened, loading, most_loading = Counter(), set(), [0]
    open_channel, make_registry = Channels.open, TopicRegistry.__init__

    def counted_open(channels, address):
        opened[address] += 1
        return open_channel(channels, address)

    def counted_registry(registry, load, limits):
        async def counted_load(name, decision):
            loading.add(name)
            most_loading.append(len(loading))
            try:
                return await load(name, decision)
            finally:
                loading.discard(name)

        make_registry(registry, counted_load, limits)

    monkeypatch.setattr(Channels, "open", counted_open)
    monkeypatch.setattr(TopicRegistry, "__init__", counted_registry)
    async with EmbeddedCluster(tmp_path) as cluster, client_of(cluster) as client:
        await cluster.kill("broker-2")
        names = [f"topic-{number}" for number in range(TOPICS)]
        producers = await asyncio.gather(*map(client.create_producer, names))
        await asyncio.gather(*(one.send(b"first") for one in producers))
        await cluster.restart("broker-2")
        opened.clear()

        await cluster.kill("broker-1")
        await asyncio.gather(*(one.send(b"again") for one in producers))

        assert opened[cluster.address_of("broker-2")] <= 2
        assert max(most_loading) == 8
