"""Clients that reach a broker at an address it does not advertise, such as a forwarded port."""

import pytest

from broker.node import BrokerNode
from magnetar import Client, ConsumerType, InitialPosition
from magnetar.dead_letter_policy import DeadLetterPolicy
from magnetar.runtime.network import Address
from metadata.brokers import BrokerRepository
from server.local.ports import free_port
from tests.support.cluster import InProcessCluster

NOWHERE = Address("127.0.0.1", free_port())
"""Where nobody listens: an address of the broker that its clients cannot reach."""


def url_of(node: BrokerNode, port: int) -> str:
    return f"magnetar://{node.settings.listen.host}:{port}"


@pytest.mark.parametrize("topic", ["orders", "non-persistent://public/default/orders"])
async def test_a_client_is_served_where_it_came_in(topic: str) -> None:
    port = free_port()
    async with (
        InProcessCluster() as made,
        made.broker("b1", listen=Address("127.0.0.1", port), advertised=NOWHERE) as node,
    ):
        assert node.address == NOWHERE
        async with Client(url_of(node, port), operation_timeout_seconds=5) as client:
            consumer = await client.subscribe(topic, "s")
            await (await client.create_producer(topic)).send(b"x")
            assert (await consumer.receive(5_000)).data == b"x"


async def test_a_broker_reaches_itself_whatever_it_is_known_by() -> None:
    """It copies dead letters to their topic as a client of its own."""
    port = free_port()
    async with (
        InProcessCluster() as made,
        made.broker("b1", listen=Address("127.0.0.1", port), advertised=NOWHERE) as node,
        Client(url_of(node, port)) as client,
    ):
        consumer = await client.subscribe(
            "orders",
            "s",
            consumer_type=ConsumerType.Shared,
            negative_ack_redelivery_delay_ms=0,
            dead_letter_policy=DeadLetterPolicy(1, "buried"),
        )
        await (await client.create_producer("orders")).send(b"x")
        consumer.negative_acknowledge(await consumer.receive(5_000))
        buried = await client.create_reader("buried", InitialPosition.Earliest)
        assert (await buried.read_next(10_000)).data == b"x"


async def test_operators_get_the_admin_port_on_the_advertised_host() -> None:
    async with (
        InProcessCluster() as made,
        made.broker("b1", advertised=Address("broker1", 0)) as node,
    ):
        session = made.store.open_session()
        registered = await BrokerRepository(session).get(node.settings.broker_id)
        await session.close()
        assert node.admin_address is not None
        assert registered.address == node.address
        assert registered.address.host == "broker1" and registered.address.port > 0
        assert registered.admin_address == Address("broker1", node.admin_address.port)


async def test_a_broker_and_its_clients_speak_ipv6() -> None:
    async with InProcessCluster() as made, made.broker("b1", listen=Address("::1", 0)) as node:
        assert str(node.address).startswith("[::1]:")
        async with Client(f"magnetar://{node.address}") as client:
            await (await client.create_producer("orders")).send(b"x")
