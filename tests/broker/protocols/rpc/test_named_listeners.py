"""Clients that name a listener get that listener's addresses."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp
import grpc
import pytest

from broker.api.requests import Principal
from broker.node import BrokerNode
from magnetar import Client
from magnetar.errors import InvalidArgument
from magnetar.runtime.network import Address
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.broker_pb2_grpc import BrokerStub
from magnetar.wire.listener_name import LISTENER_HEADER
from magnetar.wire.options import CLIENT_OPTIONS
from server.local.ports import LOOPBACK, free_port
from tests.support.cluster import InProcessCluster

TOPIC = "persistent://public/default/orders"


def free_address() -> Address:
    return Address(LOOPBACK, free_port())


@asynccontextmanager
async def two_brokers(*, advertised_works: bool) -> AsyncIterator[BrokerNode]:
    """Yields the broker that does not own the topic."""
    own, other = free_address(), free_address()
    listeners = {"external": own, "balancer": other, "broken": free_address()}
    async with (
        InProcessCluster() as made,
        made.broker(
            "owner",
            listen=own,
            advertised=None if advertised_works else free_address(),
            listeners=listeners,
        ) as owner,
    ):
        assert owner.broker is not None
        await owner.broker.lookup(Principal("test"), TOPIC)
        async with made.broker(
            "other",
            listen=other,
            listeners=dict.fromkeys(("external", "balancer", "partial"), other),
        ) as node:
            yield node


async def relays_used(node: BrokerNode, listener: str | None) -> int:
    async with Client(f"magnetar://{node.address}", listener_name=listener) as client:
        consumer = await client.subscribe(TOPIC, "s")
        await (await client.create_producer(TOPIC)).send(b"x")
        assert (await consumer.receive(30_000)).data == b"x"
        assert node.broker is not None and node.broker.registry.get(TOPIC) is None
        assert node._grpc._service is not None
        return node._grpc._service.relay.streams


@pytest.mark.parametrize(("argument", "variable"), [("External", "broken"), (None, "external\n")])
async def test_a_client_reaches_the_owner_at_its_listener(
    argument: str | None, variable: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MAGNETAR_LISTENER_NAME", variable)
    async with two_brokers(advertised_works=False) as node:
        assert await relays_used(node, argument) == 0


@pytest.mark.parametrize("listener", ["partial", "balancer", "broken"])
async def test_an_owner_without_a_usable_listener_is_reached_by_relay(listener: str) -> None:
    async with two_brokers(advertised_works=True) as node:
        assert await relays_used(node, listener) == 2


async def test_a_wrong_listener_name_is_refused() -> None:
    async with two_brokers(advertised_works=True) as node:
        with pytest.raises(InvalidArgument, match="one of: balancer, broken, external, partial"):
            await relays_used(node, "extern")
        with pytest.raises(InvalidArgument, match="invalid listener name"):
            await relays_used(node, "außen")


async def test_a_hand_off_names_the_new_owner_by_its_listener() -> None:
    async with (
        InProcessCluster() as made,
        made.broker("new", listeners={"external": Address("gate", 1)}),
        made.broker("old") as old,
        Client(f"magnetar://{old.address}") as operator,
        grpc.aio.insecure_channel(str(old.address), CLIENT_OPTIONS) as channel,
    ):
        stream = BrokerStub(channel).Produce(metadata=[(LISTENER_HEADER, "external")])
        await stream.write(pb.ProduceRequest(open=pb.OpenProducer(topic=TOPIC)))
        assert (await stream.read()).HasField("opened")

        await operator.admin.brokers.drain("old")

        assert (await stream.read()).error.owner_address == "gate:1"


async def test_the_lookup_over_http_takes_a_listener_name() -> None:
    path = "/lookup/v2/topic/persistent/public/default/orders?listenerName="
    async with (
        InProcessCluster() as made,
        made.broker("b1", listeners={"external": Address("gate", 1)}) as node,
        aiohttp.ClientSession(f"http://{node.admin_address}") as http,
        http.get(path + "external") as known,
        http.get(path + "other") as unknown,
    ):
        assert (await known.json())["brokerUrl"] == "magnetar://gate:1"
        assert "no listener 'other'" in await unknown.text()
