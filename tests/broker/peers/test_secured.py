"""Two sites with access control and mutual TLS, each with its own certificate authority."""

import logging
from contextlib import AsyncExitStack
from itertools import permutations
from types import SimpleNamespace

import pytest

from broker.access.rules import REPLICATE
from magnetar import AuthenticationToken, Client, InitialPosition
from magnetar.errors import InvalidArgument, Unauthorized
from magnetar.identity import token_id
from tests.broker.access.guarded import KEY, SECRET, access
from tests.broker.access.open_connections import admitted
from tests.broker.peers.failing_over import NAMESPACE, fail_over, replicate
from tests.broker.tls_clients import topic_of
from tests.certificates import Authority, client_arguments
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

ROOT, APP, PEER = (KEY.sign({"sub": role}) for role in ("root", "app", "peer"))


def client(site, token: str) -> Client:
    return Client(
        site.url, authentication=AuthenticationToken(token), **client_arguments(site.guest)
    )


@pytest.fixture
async def both(tmp_path, monkeypatch, caplog):
    """Only one of a site's two brokers is registered at the other, so it has to relay."""
    caplog.set_level(logging.DEBUG)
    monkeypatch.setenv("CLUSTER_KEY", SECRET)
    async with AsyncExitStack() as stack:
        enter, found = stack.enter_async_context, []
        for name in ("east", "west"):
            authority, host = Authority(tmp_path / name), await enter(InProcessCluster(seed=name))
            secured = {
                "access": access(replication_roles=("peer=*",)),
                "tls": authority.issue("broker", mutual=True),
            }
            node, other = [await enter(host.broker(one, **secured)) for one in ("b1", "b2")]
            site = SimpleNamespace(
                name=name,
                node=node,
                other=other,
                url=f"magnetar+tls://{node.address}",
                guest=authority.issue("guest"),
            )
            site.admin = (await enter(client(site, ROOT))).admin
            await site.admin.clusters.rename(name)
            found.append(site)
        for site, peer in permutations(found):
            await site.admin.clusters.create(
                peer.name,
                peer.url,
                token=ROOT,
                tls_trust_certs=peer.guest.trust_certs,
                tls_certificate=peer.guest.certificate,
                tls_key=peer.guest.key,
            )
            await site.node.broker.peers.refresh()
        await replicate(found[0])
        yield found
    assert not any(
        ROOT in record.getMessage()
        for phase in ("setup", "call")
        for record in caplog.get_records(phase)
    )


@pytest.mark.parametrize("token", [ROOT, PEER], ids=["superuser", "replication role"])
async def test_messages_acknowledgements_and_grants_follow_a_failover(both, token):
    east, west = both
    for site, peer in permutations(both):
        await site.admin.clusters.update(peer.name, token=token)
        for node in (site.node, site.other):
            await node.broker.peers.refresh()
    topics = ["t", await topic_of(west.other, "relayed", west.node)]
    await east.admin.permissions.grant("app", ["produce", "consume"], namespace=NAMESPACE)
    async with client(east, APP) as app:
        for topic in topics:
            consumer = await app.subscribe(topic, "s", initial_position=InitialPosition.Earliest)
            producer = await app.create_producer(topic)
            await producer.send(b"done")
            await producer.send(b"open")
            await consumer.acknowledge(await consumer.receive(30_000))
        with pytest.raises(Unauthorized):
            await app.admin.clusters.failover(NAMESPACE, "west", force=True)
    await fail_over(east, "west")
    async with client(west, APP) as app:
        for topic in topics:
            assert (await (await app.subscribe(topic, "s")).receive(30_000)).data == b"open"


@pytest.fixture
def quick_renewals(monkeypatch):
    monkeypatch.setattr("magnetar.links.renewals.MAX_PAUSE_S", 0.02)


async def test_a_new_token_of_a_peer_renews_its_open_links(quick_renewals, both):
    east, west = both
    async with client(east, ROOT) as root:
        await (await root.create_producer("t")).send(b"1")

    async def copied():
        return (await west.admin.topics.stats("t")).messages

    await eventually(copied, 1)
    await eventually(
        lambda: any(
            one.operation == REPLICATE for one in admitted(west.node, west.other, role="root")
        )
    )
    links, new = admitted(west.node, west.other, role="root"), KEY.sign({"sub": "root", "jti": "2"})
    await east.admin.clusters.update("west", token=new)
    await eventually(lambda: all(one.principal.current.token_id == token_id(new) for one in links))
    assert not any(one.session.closed for one in links)


async def test_wrong_credentials_are_explained_and_can_be_corrected(both, tmp_path):
    east, west = both
    for wrong, text in [
        ({"token": APP}, "superuser"),
        ({"tls_trust_certs": f"{tmp_path}/gone.pem"}, "gone.pem"),
    ]:
        await east.admin.clusters.update("west", **wrong)
        await east.node.broker.peers.refresh()
        with pytest.raises(InvalidArgument, match=text):
            await east.admin.clusters.failover(NAMESPACE, "west")
    await east.admin.topics.create("t")
    await east.admin.topics.stats("t")
    await east.admin.clusters.update("west", token=ROOT, tls_trust_certs=west.guest.trust_certs)
    await eventually(lambda: west.admin.topics.get("t"))


async def test_a_link_says_why_it_is_still_connecting(both, monkeypatch):
    monkeypatch.setattr("broker.topic.replication.sdk_dialer.OPEN_S", 3_600)
    monkeypatch.setattr("broker.peers.links.CALL_S", 3_600)
    east, _ = both

    async def status() -> str:
        return (await east.admin.topics.stats("t")).replication[0].waiting

    async def names_certificate() -> bool | str:
        text = await status()
        return ("to west: " in text and "certificate" in text.lower()) or text

    async with client(east, ROOT) as root:
        await (await root.create_producer("t")).send(b"1")
    await eventually(status, "")

    await east.admin.clusters.update("west", tls_trust_certs=east.guest.trust_certs)

    await eventually(names_certificate, True)
