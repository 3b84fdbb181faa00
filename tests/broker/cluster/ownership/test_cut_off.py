"""Clients get away from a broker that has lost the metadata store, if another one has not (M8)."""

import asyncio

from broker.cluster.ownership.cut_off import CHECKS_PER_TIMEOUT
from broker.protocols.rpc.probe import GrpcProbe
from magnetar import Client
from tests.broker.served import served
from tests.broker.world import TOPIC, Publisher, world
from tests.support.waiting import eventually


async def check(node, times):
    for _ in range(times):
        await node.broker.parts.cut_off.check()


async def test_a_broker_gives_its_topics_up_only_if_another_stays_ready():
    async with world() as made:
        node = await made.broker()
        publisher = await Publisher.open(node)
        await made.broker("b2")
        node.session.suspend()

        await check(node, 3 * CHECKS_PER_TIMEOUT)  # no quorum
        node.probe.ready = True
        await check(node, 2)  # the other one has reconnected first
        assert node.broker.registry.get(TOPIC) is not None
        await check(node, CHECKS_PER_TIMEOUT)

        await eventually(lambda: publisher.ended)
        assert node.broker.registry.get(TOPIC) is None
        node.session.resume()


async def test_a_broker_reports_whether_it_reaches_the_metadata():
    async with world() as made, served(made) as broker:
        address = broker.node.broker.address
        assert await GrpcProbe().is_ready(address, 30)

        broker.node.session.suspend()

        assert not await GrpcProbe().is_ready(address, 30)
        broker.node.session.resume()


async def test_a_client_asks_the_next_broker_if_the_first_cannot_look_up():
    async with world() as made, served(made) as first, served(made, "b2") as second:
        await Publisher.open(second.node)
        first.node.session.suspend()

        async with Client(f"{first.url},{second.address}") as client:
            producers = await asyncio.gather(*(client.create_producer(TOPIC) for _ in range(2)))
            assert all(producer.is_connected for producer in producers)
        first.node.session.resume()
