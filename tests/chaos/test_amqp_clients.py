"""One AMQP connection loses, repeats and reorders nothing while the other servers are killed."""

import asyncio
from contextlib import ExitStack

import pytest

from broker.api.internal_topics import TOPOLOGY_TOPIC
from broker.protocols.amqp.methods import Method
from magnetar import Client
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from tests.broker.protocols.amqp.raw import connected
from tests.zookeeper_server import ZooKeeperServer

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

QUEUES = ("first", "second")
BURST = 500


async def test_owners_the_coordinator_and_a_bookie_are_killed(tmp_path):
    with ExitStack() as stack:
        zookeeper = ZooKeeperServer(tmp_path / "zookeeper")
        zookeeper.start()
        stack.callback(zookeeper.kill)
        options = {"metadata_url": f"zk://{zookeeper.address}/a", "brokers": 3, "amqp": True}
        cluster = stack.enter_context(ProcessCluster(tmp_path / "cluster", **options))
        own, *others = cluster.broker_names
        address = Address(LOOPBACK, cluster.amqp_ports[own])
        async with Client(cluster.service_url) as sdk, connected(address) as raw:
            await raw.exchange("x")
            for queue in QUEUES:
                await raw.bind(await raw.declare(queue), "x")
            await raw.consume(QUEUES[0], 100)
            sent, received = [], []

            async def traffic(fault=lambda: None) -> None:
                bodies = [b"%d" % (len(sent) + number) for number in range(BURST)]
                sent.extend(bodies)
                raw.start_publishing("", *bodies, exchange="x")
                while len(received) < len(sent):
                    [delivery] = await raw.receive()
                    raw.send(Method.BASIC_ACK, delivery.tag, False)
                    received.append(delivery.body)
                    if len(received) == len(sent) - BURST + 10:
                        fault()
                assert not await raw.confirmed()

            for victim in others:
                survivors = [one for one in cluster.broker_names if one != victim]
                for change in (sdk.admin.brokers.drain, sdk.admin.brokers.resume):
                    for one in survivors:
                        await change(one)
                for topic in (*QUEUES, TOPOLOGY_TOPIC):
                    assert (await sdk.admin.topics.stats(topic)).owner == victim
                await traffic(lambda victim=victim: cluster.kill(victim))
                await asyncio.to_thread(cluster.restart, victim)
            await traffic(lambda: cluster.kill("bookie-1"))

            assert received == sent
            assert await raw.drained(QUEUES[1]) == sent
