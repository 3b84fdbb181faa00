"""A running client outlasts the brokers in its URL."""

import asyncio
import logging
import re
from contextlib import AsyncExitStack, suppress
from random import Random

import grpc
import pytest

from broker.protocols.rpc import service
from broker.protocols.rpc.cluster_check import ClusterCheck
from magnetar import AuthenticationToken, Client, InitialPosition
from magnetar.enums import TlsMode
from magnetar.errors import ConnectionFailed, OperationTimeout
from magnetar.identity import token_id
from magnetar.links import channels, known_brokers
from magnetar.links.connection import Connections
from magnetar.links.connection_settings import ConnectionSettings
from magnetar.links.service_url import ServiceUrl
from magnetar.links.stream import LinkLost
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.broker_pb2_grpc import BrokerStub
from magnetar.wire.options import CLIENT_OPTIONS
from server.local.ports import LOOPBACK, free_port
from tests.broker import tls_clients
from tests.broker.access import guarded
from tests.broker.tls_clients import topic_of
from tests.certificates import Authority
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

WAIT_MS = 30_000
UNAVAILABLE = (ConnectionFailed, OperationTimeout)


def free_address():
    return Address(LOOPBACK, free_port())


async def until_known(client, address):
    await eventually(lambda: client._connections.channels.brokers.expected_cluster(str(address)))


async def until_disconnected(client, address):
    await eventually(lambda: not client._connections.channels.pool.is_connected(str(address)))


class Cluster:
    def __init__(self, made, stack):
        self._made = made
        self._stack = stack
        self._running = {}

    async def start(self, name, **settings):
        own = await self._stack.enter_async_context(AsyncExitStack())
        node = await own.enter_async_context(self._made.broker(name, **settings))
        self._running[node] = own
        await eventually(lambda: all(one.broker.directory.get(name) for one in self._running))
        return node

    async def stop(self, node):
        await self._running.pop(node).aclose()


class Proxy:
    """A TCP proxy. New connections go to `target`, and those to `frozen` targets carry nothing."""

    def __init__(self):
        self.address = free_address()
        self.target = None
        self.frozen = set()
        self.tasks = set()

    def accept(self, reader, writer):
        task = asyncio.create_task(self._serve(reader, writer, self.target))
        task.add_done_callback(lambda _: writer.transport.abort())
        self.tasks.add(task)

    async def _serve(self, reader, writer, target):
        with suppress(OSError):
            from_broker, to_broker = await asyncio.open_connection(target.host, target.port)
            try:
                await asyncio.gather(
                    self._copy(reader, to_broker, target), self._copy(from_broker, writer, target)
                )
            finally:
                to_broker.transport.abort()

    async def _copy(self, reader, writer, target):
        while data := await reader.read(65536):
            if target not in self.frozen and not writer.is_closing():
                writer.write(data)
        writer.close()

    async def cut(self):
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)


@pytest.fixture
async def cluster():
    async with InProcessCluster() as made, AsyncExitStack() as stack:
        yield Cluster(made, stack)


@pytest.fixture
async def other_cluster():
    async with InProcessCluster(seed=2) as made, AsyncExitStack() as stack:
        yield Cluster(made, stack)


@pytest.fixture
async def proxy_to():
    async with AsyncExitStack() as stack:

        async def start(target):
            proxy = Proxy()
            proxy.target = target
            server = await asyncio.start_server(proxy.accept, LOOPBACK, proxy.address.port)
            stack.push_async_callback(proxy.cut)
            stack.callback(server.close)
            return proxy

        yield start


async def test_a_client_whose_topics_were_all_at_the_lost_broker_continues(cluster):
    first = await cluster.start("b1")
    second = await cluster.start("b2")
    topic = await topic_of(first, "orders", second)
    async with Client(f"magnetar://{first.address}") as client:
        producer = await client.create_producer(topic)
        consumer = await client.subscribe(topic, "s")
        watcher = await client.subscribe(
            re.compile("late-.*"), "s", initial_position=InitialPosition.Earliest
        )
        await until_known(client, second.address)

        await cluster.stop(first)

        async with client.transaction() as transaction:
            await producer.send(b"x", transaction=transaction)
        await (await client.create_producer("late-1")).send(b"y")
        assert (await consumer.receive(WAIT_MS)).data == b"x"
        assert (await watcher.receive(WAIT_MS)).data == b"y"


async def test_an_idle_admin_client_outlasts_the_replacement_of_all_brokers(cluster, monkeypatch):
    monkeypatch.setattr(known_brokers, "REFRESH_INTERVAL_S", 0.05)
    node = await cluster.start("b0")
    async with Client(f"magnetar://{node.address}") as client:
        await client.admin.tenants.list()
        for name in ("b1", "b2", "b3"):
            successor = await cluster.start(name)
            await until_known(client, successor.address)
            await cluster.stop(node)
            await until_disconnected(client, node.address)
            node = successor

        await client.admin.tenants.create("shop")


async def test_the_addresses_of_the_clients_listener_are_used(cluster, proxy_to):
    own = free_address()
    gateway = await proxy_to(own)
    first = await cluster.start("b1")
    await cluster.start("b2", listen=own, listeners={"external": gateway.address})
    async with Client(f"magnetar://{first.address}", listener_name="external") as client:
        await client.admin.tenants.list()
        await until_known(client, gateway.address)
        await cluster.stop(first)

        assert await client.admin.tenants.list()
        assert gateway.tasks
        assert not client._connections.channels.brokers.expected_cluster(str(own))


@pytest.mark.extended
async def test_a_remembered_broker_needs_a_certificate_for_its_host(cluster, tmp_path):
    authority = Authority(tmp_path)
    tls = authority.issue("broker", mode=TlsMode.PERMISSIVE)
    first = await cluster.start("b1", tls=tls)
    second = await cluster.start("b2", tls=tls)
    await cluster.start("misnamed", tls=authority.issue("misnamed", hosts=("elsewhere",)))
    await cluster.start("plain")
    async with tls_clients.client(first, tls) as client:
        await client.admin.tenants.list()
        await until_known(client, second.tls_address)

        await cluster.stop(first)
        assert await client.admin.tenants.list()

        await cluster.stop(second)
        for _ in range(3):
            with pytest.raises(UNAVAILABLE, match=str(first.tls_address)):
                await client._connections.lookup.owner_of("t")


@pytest.mark.parametrize("channel", ["first", "reconnecting", "further"])
async def test_a_reused_address_gets_neither_requests_nor_credentials(
    cluster, other_cluster, proxy_to, monkeypatch, channel
):
    own = free_address()
    reused = await proxy_to(own)
    first = await cluster.start("b1")
    await cluster.start("b2", listen=own, advertised=reused.address)
    stranger = await other_cluster.start("b1")
    seen = set()

    def record_without_refusing(check, details):
        if check._cluster_id == stranger._grpc._service._cluster_id:
            seen.add((details.method, dict(details.invocation_metadata).get("authorization")))

    monkeypatch.setattr(ClusterCheck, "service", record_without_refusing)
    monkeypatch.setattr(channels, "MAX_CALLS_PER_CONNECTION", 1)
    url = f"magnetar://{first.address}"
    async with (
        Client(url, authentication=AuthenticationToken("a.b.c")) as client,
        AsyncExitStack() as stack,
    ):
        connections = client._connections
        await client.admin.tenants.list()
        await until_known(client, reused.address)
        await cluster.stop(first)
        if channel != "first":
            opened = await connections.channels.reach(str(reused.address))
        reused.target = stranger.address
        if channel == "further":
            stack.enter_context(connections.channels.pool.call(opened))
        else:
            await reused.cut()
            await until_disconnected(client, reused.address)

        with pytest.raises(LinkLost, match="another cluster"):
            await connections.channels.reach(str(reused.address))
        with pytest.raises(UNAVAILABLE, match=str(first.address)):
            await connections.lookup.owner_of("t")

    assert seen == {("/magnetar.v1.Broker/Hello", None)}


async def test_a_broker_refuses_a_call_that_is_meant_for_another_cluster(cluster, other_cluster):
    first = await cluster.start("b1")
    second = await cluster.start("b2")
    stranger = await other_cluster.start("b1")
    async with (
        Client(f"magnetar://{first.address}") as client,
        grpc.aio.insecure_channel(str(stranger.address), options=CLIENT_OPTIONS) as reconnected,
    ):
        await client.admin.tenants.list()
        await until_known(client, second.address)
        lookup = pb.LookupRequest(topic="t").SerializeToString()

        with pytest.raises(LinkLost, match="another cluster"):
            await client._connections.channels._call(
                reconnected, str(second.address), "Lookup", lookup
            )


async def test_a_url_that_leads_to_another_cluster_is_followed(
    cluster, other_cluster, proxy_to, monkeypatch
):
    monkeypatch.setattr(known_brokers, "PATIENCE_S", 30)
    old = await cluster.start("b1")
    new = await other_cluster.start("b1")
    proxy = await proxy_to(old.address)
    async with Client(f"magnetar://{proxy.address}") as client:
        await client.admin.tenants.create("shop")
        await until_known(client, old.address)
        proxy.target = new.address
        await proxy.cut()
        await until_disconnected(client, proxy.address)

        await client.admin.tenants.create("shop")

        assert not client._connections.channels.brokers.expected_cluster(str(old.address))


@pytest.mark.extended
@pytest.mark.parametrize("way_out", ["remembered broker", "new connection"])
@pytest.mark.parametrize("call", ["admin", "lookup", "watch"])
async def test_a_frozen_broker_at_the_url_is_left(cluster, proxy_to, monkeypatch, way_out, call):
    without_pings = tuple(one for one in CLIENT_OPTIONS if "keepalive" not in one[0])
    monkeypatch.setattr(channels, "CLIENT_OPTIONS", without_pings)
    own = free_address()
    gateway = await proxy_to(own)
    first = await cluster.start("b1")
    await cluster.start("b2", listen=own, listeners={"external": gateway.address})
    proxy = await proxy_to(first.address)
    url = f"magnetar://{proxy.address}"
    async with Client(url, listener_name="external", connection_timeout_ms=1000) as client:
        await client.admin.tenants.list()
        await until_known(client, gateway.address)
        proxy.frozen.add(first.address)
        if way_out == "new connection":
            gateway.frozen.add(own)
            proxy.target = own

        if call == "admin":
            assert await client.admin.tenants.list()
        elif call == "lookup":
            assert await (await client.create_producer("t")).send(b"x")
        else:
            changes = asyncio.Queue()
            client._watches.by_pattern(
                "public/default", "t.*", on_topics=changes.put_nowait, failed=changes.put_nowait
            )
            assert await changes.get() == {}


async def test_a_killed_owner_behind_the_proxy_is_not_sought_at_its_own_address(cluster, proxy_to):
    first = await cluster.start("b1")
    second = await cluster.start("b2")
    topic = await topic_of(first, "t", second)
    proxy = await proxy_to(first.address)
    async with Client(f"magnetar://{proxy.address}") as client:
        await client._connections.lookup.owner_of(topic)
        await until_known(client, second.address)
        proxy.target = second.address
        await first.abort()
        await until_disconnected(client, proxy.address)

        assert (await client._connections.lookup.owner_of(topic)).here


@pytest.mark.parametrize("call", ["create_producer", "redrive"])
async def test_falling_back_to_a_relay_is_silent(cluster, caplog, call):
    entry = await cluster.start("b1")
    owner = await cluster.start("b2", listeners={"external": free_address()})
    topic = await topic_of(owner, "t", entry)
    async with Client(f"magnetar://{owner.address}") as client:
        await (await client.subscribe(topic, "redrive")).close()
    caplog.set_level(logging.INFO, logger="magnetar.links")

    async with Client(f"magnetar://{entry.address}", listener_name="external") as client:
        await getattr(client, call)(topic)

    assert not [one for one in caplog.records if one.name.startswith("magnetar.links")]


@pytest.mark.extended
async def test_a_redrive_reaches_a_site_through_a_remembered_broker(cluster, other_cluster):
    first = await cluster.start("b1")
    second = await cluster.start("b2")
    west = await other_cluster.start("b1")
    url = f"magnetar://{first.address};{west.address}"
    async with Client(url, site_provider=lambda _: 1) as client:
        await (await client.subscribe("dead", "redrive")).close()
        await client.admin.tenants.list()
        await until_known(client, second.address)
        await cluster.stop(first)

        assert (await client.redrive("dead")).moved == 0


async def test_a_client_for_listed_brokers_remembers_none(cluster):
    first = await cluster.start("b1")
    second = await cluster.start("b2")
    url = ServiceUrl.parse(f"magnetar://{first.address}")
    connections = Connections(url, ConnectionSettings(only_listed=True), SystemClock(), Random(1))
    try:
        await connections.lookup.owner_of(await topic_of(second, "t", first))

        assert not connections.channels.brokers.expected_cluster(str(second.address))
    finally:
        await connections.close()


async def test_only_valid_credentials_get_the_bounded_list_of_brokers(cluster, monkeypatch):
    monkeypatch.setenv("CLUSTER_KEY", guarded.SECRET)
    monkeypatch.setattr(service, "MAX_BROKER_ADDRESSES", 1)
    node = await cluster.start("b1", access=guarded.access())
    await cluster.start("b2", access=guarded.access())
    token = guarded.KEY.sign({"sub": "app"})
    async with grpc.aio.insecure_channel(str(node.address), options=CLIENT_OPTIONS) as channel:

        async def listed(header):
            request = pb.HelloRequest(list_brokers=True)
            reply = await BrokerStub(channel).Hello(request, metadata=[("authorization", header)])
            return reply.broker_addresses

        assert len(await listed(f"Bearer {token}")) == 1
        assert not await listed("")
        assert not await listed("Bearer wrong")
        async with guarded.client(node, "root") as root, asyncio.timeout(30):
            await root.admin.access.revoke_token(token_id(token))

            async def is_unlisted() -> bool:
                return not await listed(f"Bearer {token}")

            await eventually(is_unlisted)
