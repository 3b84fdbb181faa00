"""A tenant that fills one of a broker's shared budgets leaves room for another."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from broker.access.rules import PRODUCE, Resource
from broker.api.requests import SYSTEM, NotServing, OpenConsumer
from broker.service.administration import operations as ops
from broker.service.administration.requests import Administration
from broker.service.gateway.values import OutgoingMessage, Overloaded, PublishRequest
from broker.settings import AdministrationLimits, BrokerLimits, ForwarderLimits, GatewayLimits
from magnetar.errors import NotOwner
from magnetar.topic import TopicName
from tests.broker.served import served
from tests.broker.service.gateway.world import pair
from tests.broker.topic.forwarding.forwarders import forwarder_of
from tests.broker.world import Publisher, settle, world


async def check_shares(enter, error: type[Exception]) -> None:
    """Of a limit of 16, one tenant gets 14, and then another still gets one."""
    for number in range(14):
        await enter("shop", number)
    with pytest.raises(error, match="share"):
        await enter("shop", 14)
    await enter("bank", 0)


async def test_the_gateways_requests_and_producers():
    limits = GatewayLimits(max_requests=16, max_producers=16)
    async with pair(gateway=limits) as two, AsyncExitStack() as stack:
        gateway = two.near.node.gateway

        async def request(tenant: str, _: int) -> None:
            await stack.enter_async_context(gateway.request(SYSTEM, PRODUCE, f"{tenant}/n/t"))

        async def producer(tenant: str, number: int) -> None:
            topic = TopicName.parse(f"{tenant}/n/t{number}")
            stack.enter_context(
                gateway.producers._slot(topic, PublishRequest([OutgoingMessage(b"")]))
            )

        for enter in (request, producer) * 2:
            await check_shares(enter, Overloaded)
            await stack.aclose()
            for key in [*gateway.producers._slots]:
                gateway.producers._remove_slot(key)


async def test_administration_calls():
    limits = BrokerLimits(administration=AdministrationLimits(calls=16))
    async with world() as made, AsyncExitStack() as stack:
        administration = Administration((await made.broker(limits=limits)).broker, None, None)

        async def call(tenant: str, _: int) -> None:
            request = administration.request(
                SYSTEM, ops.Tenants.get_tenant, Resource(tenant), audit=None
            )
            await stack.enter_async_context(request)

        await check_shares(call, NotOwner)


async def test_watchers():
    async with world() as made:
        broker = (await made.broker(limits=BrokerLimits(topic_watchers=16))).broker

        async def watch(tenant: str, _: int) -> None:
            await broker.catalog.obtain_namespace(tenant, "n")
            await broker.parts.topic_watches.open(
                f"{tenant}/n", ".*", (), lambda *_: None, lambda _: None
            )

        await check_shares(watch, NotServing)


async def test_the_producers_of_dead_letters():
    limits = ForwarderLimits(max_producers=8)
    async with world() as made, served(made) as broker, forwarder_of(broker, limits) as forwarder:
        await broker.node.broker.catalog.obtain_namespace("bank", "n")
        busy = [await forwarder.open("t", str(number), fresh=True) for number in range(7)]
        waiting = asyncio.ensure_future(forwarder.open("t", "last", fresh=True))
        await settle()

        async with asyncio.timeout(10):
            (await forwarder.open("bank/n/t", "other", fresh=True)).discard()

        assert not waiting.done()
        busy[0].discard()
        await waiting


async def test_the_tenant_that_uses_the_most_memory_loses_messages():
    limits = BrokerLimits(memory_bytes=10_000, memory_topic_bytes=9_000, memory_segment_bytes=1_000)
    async with world() as made:
        node = await made.broker(limits=limits)
        await node.broker.catalog.obtain_namespace("bank", "n")
        idle, busy = "non-persistent://bank/n/t", "non-persistent://public/default/t"
        for name, count in ((idle, 10), (busy, 100)):
            publisher = await Publisher.open(node, "", topic=name)
            for _ in range(count):
                await publisher.publish(bytes(100))

        assert not (await node.topic(idle)).memory.dropped_messages
        assert (await node.topic(busy)).memory.dropped_messages


async def test_one_tenants_temporary_queues_leave_memory_for_anothers():
    limits = BrokerLimits(memory_bytes=10_000, memory_topic_bytes=10_000, memory_segment_bytes=500)
    async with world() as made:
        node, stored = await made.broker(limits=limits), {}
        for tenant in ("shop", "bank"):
            await node.broker.catalog.obtain_namespace(tenant, "n")
            name = f"non-persistent://{tenant}/n/t"
            publisher = await Publisher.open(node, "", topic=name)
            topic = await node.topic(name)
            topic.memory.keeps_unacknowledged = True
            await topic.subscribing.create(OpenConsumer(name, "s"))
            stored[tenant] = 0
            while stored[tenant] < 200 and topic.has_memory_for(0):
                stored[tenant] += 1
                await publisher.publish(bytes(20))

        assert 200 > stored["shop"] > stored["bank"] > 1
