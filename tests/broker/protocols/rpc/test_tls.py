"""TLS between clients and brokers, and between brokers."""

import json
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import aiohttp
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from broker.access.rules import CONSUME, PRODUCE
from broker.api.requests import SYSTEM
from broker.cluster.ownership.ownership import ProbeResult
from broker.protocols.rpc.peer_channels import tls_channels
from broker.protocols.rpc.probe import GrpcProbe
from broker.service.gateway.values import PublishRequest, ReceiveOptions
from magnetar import Client, ConsumerType, DeadLetterPolicy, InitialPosition
from magnetar.enums import TlsMode
from magnetar.errors import ConnectionFailed
from magnetar.links.owner_lookup import Owner
from magnetar.outgoing_message import OutgoingMessage
from serverlib.runtime.tls import Tls, TlsSettings
from tests.broker.tls_clients import client, get, topic_of
from tests.certificates import Authority
from tests.support.cluster import InProcessCluster

pytestmark = pytest.mark.extended

WAIT_MS = 30_000


@pytest.fixture
async def made() -> AsyncIterator[InProcessCluster]:
    async with InProcessCluster() as one:
        yield one


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


async def test_brokers_reach_each_other_with_mutual_tls(
    made: InProcessCluster, authority: Authority
) -> None:
    tls = authority.issue("broker", mutual=True)
    async with (
        made.broker("b1", tls=tls) as first,
        made.broker("b2", tls=tls) as second,
        client(first, authority.issue("alice")) as alice,
    ):
        topic, dead = await topic_of(second, "t", first), await topic_of(first, "dead", second)
        consumer = await alice.subscribe(
            topic,
            "s",
            consumer_type=ConsumerType.Shared,
            negative_ack_redelivery_delay_ms=1,
            dead_letter_policy=DeadLetterPolicy(1, dead_letter_topic=dead),
        )
        await (await alice.create_producer(topic)).send(b"poison")
        consumer.negative_acknowledge(await consumer.receive(WAIT_MS))
        reader = await alice.create_reader(dead, InitialPosition.Earliest)

        assert (await reader.read_next(WAIT_MS)).data == b"poison"
        assert (await alice.admin.topics.stats(topic)).subscriptions
        probe = GrpcProbe(tls_channels(Tls(tls), tuple))
        assert await probe.probe(second.address, 30) is ProbeResult.ALIVE


async def test_a_lookup_names_the_port_of_the_kind_that_the_client_uses(
    made: InProcessCluster, authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    tls = authority.issue("broker", mode=TlsMode.PERMISSIVE)
    async with (
        made.broker("b1", tls=tls) as first,
        made.broker("b2", tls=tls) as second,
        client(first, tls) as encrypted,
        Client(f"magnetar://{first.address}") as plain,
    ):
        topic = await topic_of(second, "t", first)

        assert await encrypted._connections.lookup.owner_of(topic) == Owner(
            str(second.tls_address), str(first.tls_address), relay=False
        )
        detour = await encrypted._connections.lookup.owner_of(
            topic, unreachable=str(second.tls_address)
        )
        assert detour.address == str(first.tls_address)
        assert "does not use TLS" not in caplog.text
        other = await topic_of(second, "u", first)
        assert (await plain._connections.lookup.owner_of(other)).address == str(second.address)
        assert "the client 127.0.0.1 does not use TLS: would be refused" in caplog.text
        _, found = await get(first, f"/lookup/v2/topic/{other.replace(':/', '')}", tls)
        assert json.loads(found)["brokerUrlTls"] == f"magnetar+tls://{second.tls_address}"
        assert json.loads(found)["httpUrlTls"] == f"https://{second.admin_address}"


@pytest.mark.parametrize("owner_has_tls", [True, False])
async def test_an_owner_without_the_clients_kind_of_port_is_reached_by_relay(
    made: InProcessCluster, authority: Authority, owner_has_tls: bool
) -> None:
    both = authority.issue("both", mode=TlsMode.PERMISSIVE)
    strict = authority.issue("strict", mutual=True) if owner_has_tls else None
    async with (
        made.broker("b1", tls=both) as first,
        made.broker("b2", tls=strict) as owner,
        Client(f"magnetar://{first.address}") if owner_has_tls else client(first, both) as user,
    ):
        producer = await user.create_producer(await topic_of(owner, "t", first))
        await producer.send(b"x")

        assert first._grpc.counters.relays == 1


async def test_the_gateway_reaches_an_owner_that_requires_tls(
    made: InProcessCluster, authority: Authority
) -> None:
    tls = authority.issue_for_servers("brokers", ec.generate_private_key(ec.SECP256R1()))
    async with made.broker("b1", tls=tls) as first, made.broker("b2", tls=tls) as owner:
        topic = await topic_of(owner, "t", first)

        async with first.gateway.request(SYSTEM, PRODUCE, topic) as request:
            await request.publish(PublishRequest([OutgoingMessage(b"x")]))
        async with first.gateway.request(SYSTEM, CONSUME, topic, "s") as request:
            [got] = (await request.receive(ReceiveOptions(wait_ms=WAIT_MS))).messages
            await request.acknowledge([got.ack_id])

        assert got.payload == b"x"


async def test_brokers_present_their_client_certificate_to_each_other(
    made: InProcessCluster, authority: Authority
) -> None:
    own = authority.issue("inner")
    public = replace(
        authority.issue_for_servers("public", ec.generate_private_key(ec.SECP256R1())),
        client_ca=authority.path,
        client_certificate=own.certificate,
        client_key=own.key,
    )
    async with (
        made.broker("b1", tls=replace(public, mode=TlsMode.PERMISSIVE)) as first,
        made.broker("b2", tls=public) as owner,
        Client(f"magnetar://{first.address}") as user,
    ):
        await (await user.create_producer(await topic_of(owner, "t", first))).send(b"x")

        assert first._grpc.counters.relays == 1
        assert first._client_tls().certificate == own.certificate


async def test_a_certificate_for_another_host_is_refused(
    made: InProcessCluster, authority: Authority
) -> None:
    tls = authority.issue("broker", ("broker.test",))
    async with made.broker("b1", tls=tls) as node:
        async with client(node, tls) as user:
            with pytest.raises(ConnectionFailed, match=r"for another host.*tls_server_name"):
                await user.create_producer("t")
        probe = GrpcProbe(tls_channels(Tls(tls), tuple))
        assert await probe.probe(node.address, 30) is ProbeResult.SILENT
        async with client(node, tls, tls_server_name="broker.test") as user:
            await (await user.create_producer("t")).send(b"x")


async def test_clients_learn_what_mutual_tls_needs(
    made: InProcessCluster, authority: Authority, tmp_path: Path
) -> None:
    anonymous = TlsSettings(trust_certs=authority.path)
    foreign = replace(Authority(tmp_path / "other").issue("alice"), trust_certs=authority.path)
    async with made.broker("b1", tls=authority.issue("broker", mutual=True)) as node:
        for refused, advice in (
            (Client(f"magnetar://{node.address}"), r"begin its URL with magnetar\+tls://"),
            (client(node, anonymous), "requires a client certificate"),
            (client(node, foreign), "requires a client certificate"),
        ):
            async with refused:
                with pytest.raises(ConnectionFailed, match=advice):
                    await refused._connections.lookup.owner_of("t")

        path = "/admin/v2/tenants"
        assert await get(node, path, authority.issue("alice")) == (200, '["public"]')
        status, text = await get(node, path, anonymous)
        assert status == 403 and "--cert" in text
        status, text = await get(node, path, None)
        assert status == 400 and "https://" in text
        with pytest.raises(aiohttp.ClientError):
            await get(node, path, foreign)
        for probe in (None, anonymous):
            assert await get(node, "/healthz", probe) == (200, "ok\n")


async def test_new_certificates_and_authorities_need_no_restart(
    made: InProcessCluster, authority: Authority, tmp_path: Path
) -> None:
    former = authority.issue("former")
    async with (
        made.broker("b1", tls=authority.issue("broker", mutual=True)) as node,
        client(node, former) as connected,
    ):
        producer = await connected.create_producer("t")
        renewed = Authority(tmp_path).issue("broker")

        async with client(node, renewed) as user, client(node, former) as outdated:
            await user.create_producer("t")
            with pytest.raises(ConnectionFailed):
                await outdated._connections.lookup.owner_of("t")
        assert (await get(node, "/metrics", renewed))[0] == 200
        await producer.send(b"open connections stay")


async def test_a_client_reconnects_while_its_certificate_is_half_renewed(
    made: InProcessCluster, authority: Authority
) -> None:
    alice = authority.issue("alice")
    async with (
        made.broker("b1", tls=authority.issue("broker", mutual=True)) as node,
        client(node, alice) as user,
    ):
        producer = await user.create_producer("t")
        Path(authority.issue("renewed").key).replace(alice.key)

        await user._connections.channels.pool.known(str(node.address)).close()
        user._connections.channels.forget(str(node.address))

        await user.create_producer("u")
        await producer.send(b"x")
