"""Collects the names and labels of the metrics that a cluster and a worker export."""

from contextlib import AsyncExitStack
from pathlib import Path

import aiohttp
from prometheus_client.parser import text_string_to_metric_families

from magnetar import Client, InitialPosition
from magnetar.runtime.network import Address
from server import parts, storage_parts
from server.cluster_commands import initialize_metadata
from server.local.ports import free_port
from server.security import Security
from tests.broker.protocols.kafka.raw import connected
from tests.broker.topic.replication.clusters import clusters
from tests.deploy.worker import worker_on
from tests.support.waiting import eventually

LOOPBACK = "127.0.0.1"


async def metrics(folder: Path) -> dict[str, list[str]]:
    """Return the labels by metric of a small cluster that has delivered one message."""
    addresses = [Address(LOOPBACK, free_port()) for _ in range(6)]
    url = f"served://{addresses[0]}"
    async with AsyncExitStack() as cluster:
        enter = cluster.enter_async_context
        await enter(storage_parts.serve_metadata(folder / "metadata", addresses[0], addresses[1]))
        await initialize_metadata(
            url, Security(), ["ensemble_size=1", "write_quorum=1", "ack_quorum=1"]
        )
        await enter(
            storage_parts.serve_bookie(
                storage_parts.Bookie(url, 6.0, folder / "bookie", addresses[2], addresses[3])
            )
        )
        kafka = Address(LOOPBACK, free_port())
        broker = parts.Broker(
            url, 6.0, *addresses[4:], settings={"metrics.topics": 1}, kafka_port=kafka.port
        )
        await enter(parts.serve_broker(broker))
        client = await enter(Client(f"magnetar://{addresses[4]}"))
        consumer = await client.subscribe("t", "s", initial_position=InitialPosition.Earliest)
        await (await client.create_producer("t")).send(b"one")
        await consumer.acknowledge(await consumer.receive(10_000))
        await _commit_for_a_group(client, kafka)
        await _replicate(cluster, client, addresses[4])
        worker = Address(LOOPBACK, free_port())
        await enter(worker_on(f"magnetar://{addresses[4]}", "t", worker.port))
        found: dict[str, list[str]] = {}
        async with aiohttp.ClientSession() as http:
            for address in (*addresses[1::2], worker):
                async with http.get(f"http://{address}/metrics") as response:
                    for family in text_string_to_metric_families(await response.text()):
                        for sample in family.samples:
                            found[sample.name] = sorted(sample.labels)
        return found


async def _commit_for_a_group(client: Client, address: Address) -> None:
    async with connected(address) as raw:

        async def is_listed() -> bool:
            await raw.commit("g", "t", 0)
            return bool((await client.admin.topics.stats("t")).groups)

        await eventually(is_listed)
        await raw.join_alone("with-a-member")


async def _replicate(stack: AsyncExitStack, client: Client, address: Address) -> None:
    """Replicate a topic in both directions, since per-peer metrics exist only then."""
    [peer] = await stack.enter_async_context(clusters("peer"))
    await client.admin.clusters.create("peer", f"magnetar://{peer.node.address}")
    await peer.client.admin.clusters.create("standalone", f"magnetar://{address}")
    for one in (client, peer.client):
        await one.admin.policies.set(
            {"replication_clusters": "standalone,peer", "replicate_subscriptions": True},
            namespace="public/default",
        )

    async def both_ways() -> bool:
        stats = await client.admin.topics.stats("t")
        return bool(stats.origins and stats.replication)

    await eventually(both_ways)
