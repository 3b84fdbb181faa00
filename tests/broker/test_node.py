"""A whole broker on a real bookie: framed TCP, gRPC, HTTP, all on loopback."""

import random

import aiohttp

from broker.node import BrokerNode
from broker.settings import AccessSettings, BrokerSettings
from magnetar import Client, InitialPosition
from magnetar.enums import AccessControlMode
from magnetar.ids import BrokerId
from magnetar.runtime.clock import SystemClock
from serverlib.runtime.tcp import TcpNetwork
from tests.support.cluster import ANY_PORT, InProcessCluster


async def test_messages_outlive_a_graceful_restart() -> None:
    payloads = [b"%d" % number for number in range(2_000)]
    async with InProcessCluster() as made:
        async with made.broker("b1") as node, Client(f"magnetar://{node.address}") as client:
            producer = await client.create_producer("orders", "p")
            consumer = await client.subscribe("orders", "s")
            await producer.send_many(payloads)
            await producer.flush()
            first = [await consumer.receive(5_000) for _ in range(700)]
            await consumer.acknowledge_cumulative(first[499])

        async with made.broker("b2") as node, Client(f"magnetar://{node.address}") as client:
            consumer = await client.subscribe("orders", "s")
            received = [(await consumer.receive(5_000)).data for _ in range(1_500)]
            assert received == payloads[500:]
            again = await client.create_producer("orders", "p")
            assert again.last_sequence_id == 1_999
            reader = await client.create_reader("orders", InitialPosition.Earliest)
            assert (await reader.read_next(5_000)).data == b"0"


async def test_a_broker_that_starts_says_that_it_does_not_serve() -> None:
    async with InProcessCluster() as made, aiohttp.ClientSession() as http:
        session = made.store.open_session()
        node = BrokerNode(
            BrokerSettings(BrokerId("b1"), listen=ANY_PORT, admin_listen=ANY_PORT),
            session,
            TcpNetwork(),
            SystemClock(),
            random.Random(1),
        )
        await node.open_admin()
        try:
            async with http.get(f"http://{node.admin_address}/metrics") as reply:
                assert "magnetar_broker_serving 0.0" in await reply.text()
        finally:
            await node.close_admin()
            await session.close()


async def test_an_enforcing_broker_shows_only_public_pages_while_it_starts() -> None:
    access = AccessSettings(AccessControlMode.ENFORCE)
    settings = BrokerSettings(BrokerId("b1"), ANY_PORT, admin_listen=ANY_PORT, access=access)
    async with InProcessCluster() as made, aiohttp.ClientSession() as http:
        session = made.store.open_session()
        node = BrokerNode(settings, session, TcpNetwork(), SystemClock(), random.Random(1))
        await node.open_admin()
        try:
            for path, status in {"/healthz": 200, "/metrics": 503, "/v1/broker": 503}.items():
                async with http.get(f"http://{node.admin_address}{path}") as reply:
                    assert reply.status == status
        finally:
            await node.close_admin()
            await session.close()


async def test_health_and_metrics() -> None:
    async with (
        InProcessCluster() as made,
        made.broker("b1") as node,
        aiohttp.ClientSession() as http,
    ):
        async with Client(f"magnetar://{node.address}") as client:
            await (await client.create_producer("orders")).send(b"x")
            base = f"http://{node.admin_address}"

            async with http.get(base) as reply:
                assert "Magnetar broker b1" in await reply.text()
            async with http.get(f"{base}/healthz") as reply:
                assert reply.status == 200
            async with http.get(f"{base}/readyz") as reply:
                assert reply.status == 200
            async with http.get(f"{base}/metrics") as reply:
                text = await reply.text()
                assert "magnetar_broker_published_messages_total 1.0" in text
                assert "magnetar_broker_schedule_held_topics 0.0" in text
            async with http.get(f"{base}/v1/broker") as reply:
                state = await reply.json()
        assert state["topics"][0]["end_ordinal"] == 1
        assert node.broker is not None
        await node.broker.stop()
        async with http.get(f"{base}/readyz") as reply:
            assert reply.status == 503
