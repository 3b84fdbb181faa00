"""Streams outlive their credentials: by renewal, or by keeping their place over a reconnect."""

import asyncio
import re
import time
from contextlib import AsyncExitStack
from itertools import count
from types import SimpleNamespace

import grpc
import pytest

from broker.access import reauthorization as admissions
from broker.settings import BrokerLimits
from broker.topic.forwarding.redrive import Redrive
from magnetar import AuthenticationToken, ConsumerType, DeadLetterPolicy, ProducerAccessMode
from magnetar.errors import ConsumerBusy, ProducerBusy, Unauthorized
from magnetar.identity import token_id
from magnetar.links.credential_retries import CredentialRetries
from magnetar.links.renewals import Renewals
from magnetar.tokens import Verifier
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.renewal import RENEW_CREDENTIALS
from tests.broker.access.guarded import KEY, WAIT_MS, access, bearer, client
from tests.broker.access.open_connections import admitted
from tests.broker.tls_clients import client as tls_client
from tests.broker.tls_clients import topic_of
from tests.certificates import Authority
from tests.support.connection_settings import change_connection_settings
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

NAMESPACE = "public/default"
LONG = BrokerLimits(exclusive_return_s=600)
_numbers = count()


def token(role="app", **claims):
    return KEY.sign({"sub": role, "jti": str(next(_numbers)), **claims})


class Cluster(SimpleNamespace):
    """`app` takes `token`, and reaches the owner of `topic` directly or through a relay."""

    def supply(self):
        if isinstance(self.token, Exception):
            self.failures += 1
            raise self.token
        return self.token

    async def renew(self):
        """Replace the token, and revoke the old one once every stream has the new one."""
        old, self.token = self.token, token()
        await eventually(
            lambda: all(
                one.principal.current.token_id == token_id(self.token)
                for one in admitted(*self.nodes)
            )
        )
        await self.root.admin.access.revoke_token(token_id(old))
        for node in self.nodes:
            node.broker.parts.reauthorizer._mark_changed()
            await node.broker.parts.reauthorizer.reauthorize()

    async def lapse(self, new=None):
        """End the streams, as when their token expires without a renewal."""
        streams, old, self.token = admitted(self.owner), self.token, new or token()
        await self.root.admin.access.revoke_token(token_id(old))
        await eventually(lambda: all(one.session.closed for one in streams))


@pytest.fixture
async def start(made, monkeypatch):
    monkeypatch.setattr("magnetar.links.renewals.MAX_PAUSE_S", 0.02)
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context

        async def start(relayed=False, renews=True, limits=LONG, **arguments):
            if not renews:
                monkeypatch.setattr(Renewals, "follow", lambda *_: None)
            nodes = [
                await enter(made.broker(name, access=access(), limits=limits))
                for name in ("b1", "b2")[: 1 + relayed]
            ]
            found = Cluster(nodes=nodes, owner=nodes[0], token=token(), failures=0)
            found.root = await enter(client(nodes[0], "root"))
            await found.root.admin.permissions.grant(
                "app", ["produce", "consume"], namespace=NAMESPACE
            )
            found.topic = await topic_of(nodes[0], "t", nodes[-1])
            found.app = await enter(
                client(nodes[-1], authentication=AuthenticationToken(found.supply), **arguments)
            )
            change_connection_settings(found.app, only_listed=True)
            return found

        yield start


both_ways = pytest.mark.parametrize("relayed", [False, True], ids=["direct", "relayed"])


@both_ways
async def test_every_stream_stays_open_over_renewals(start, relayed):
    it = await start(relayed)
    consumer = await it.app.subscribe(it.topic, "s")
    reader = await it.app.create_reader(it.topic)
    producer = await it.app.create_producer(it.topic, access_mode=ProducerAccessMode.Exclusive)
    await it.app.subscribe(re.compile(f"persistent://{NAMESPACE}/none.*"), "all")
    streams = admitted(*it.nodes)
    assert {one.operation for one in streams} >= {"topics.produce", "topics.watch"}
    for _ in range(2):
        await it.renew()
    await producer.send(b"1")
    assert (await consumer.receive(WAIT_MS)).data == (await reader.read_next(WAIT_MS)).data == b"1"
    assert not any(one.session.closed for one in streams)

    await it.root.admin.access.revoke_token(token_id(it.token))
    with pytest.raises(Unauthorized, match="revoked"):
        await consumer.receive(WAIT_MS)


@both_ways
async def test_a_redrive_goes_on_with_its_new_token(start, relayed, monkeypatch):
    it, go_on, run = await start(relayed), asyncio.Event(), Redrive.run

    async def held(self):
        await go_on.wait()
        await run(self)

    monkeypatch.setattr(Redrive, "run", held)
    await it.root.admin.subscriptions.create(it.topic, "redrive")
    await (await it.root.create_producer(it.topic)).send(b"1")
    await it.root.admin.topics.create("target")
    redriving = asyncio.ensure_future(it.app.redrive(it.topic, to="target"))
    await eventually(lambda: admitted(it.owner))
    (first,) = admitted(it.owner)
    await it.renew()
    assert not first.session.closed
    go_on.set()
    assert (await redriving).moved == 1


async def test_a_certificate_is_renewed_on_open_streams(made, tmp_path, monkeypatch):
    monkeypatch.setattr("magnetar.links.renewals.MAX_PAUSE_S", 0.02)
    authority = Authority(tmp_path)
    async with (
        made.broker(
            "b1", access=access(certificate_role="cn"), tls=authority.issue("b", mutual=True)
        ) as node,
        tls_client(node, authority.issue("root")) as app,
    ):
        producer = await app.create_producer("t")
        (first,) = admitted(node, role="root")
        old = first.principal.credentials
        authority.issue("root")
        await eventually(lambda: first.principal.current.credentials != old)
        await app.subscribe("t", "s")
        await producer.send(b"1")
        assert not first.session.closed
        assert old not in [one.principal.current.credentials for one in admitted(node, role="root")]
        await producer.close()
        await eventually(lambda: not app._connections.channels.pool._retired)


async def renewal(node, authorization, **fields):
    async with grpc.aio.insecure_channel(str(node.address)) as channel:
        return pb.RenewCredentialsReply.FromString(
            await channel.unary_unary(RENEW_CREDENTIALS)(
                pb.RenewCredentialsRequest(**fields).SerializeToString(),
                metadata=[("authorization", authorization)],
            )
        )


def stream_ids(node):
    return list(node._handlers[0]._service._renewals._logins)


async def test_only_valid_credentials_with_the_same_roles_renew(start):
    it = await start(renews=False)
    await it.root.close()
    await it.app.create_producer(it.topic)
    (stream,) = admitted(it.owner)
    ids, revoked = stream_ids(it.owner), token()
    async with client(it.owner, "root") as root:
        await root.admin.access.revoke_token(token_id(revoked))
    for other in (token("root"), token("other")):
        reply = await renewal(it.owner, f"Bearer {other}", stream_ids=ids)
        assert "other roles" in reply.refused[ids[0]]
    for authorization, fields, says in [
        (f"Bearer {revoked}", {}, "revoked"),
        (f"Bearer {token(exp=1)}", {}, "expired"),
        (bearer("root"), {"ended": True}, "only brokers"),
        (bearer("app"), {"certificate": b"unverified"}, "only brokers"),
    ]:
        reply = await renewal(it.owner, authorization, stream_ids=ids, **fields)
        assert says in reply.error.message
    assert "ended" in (await renewal(it.owner, bearer("app"), stream_ids=["x.y"])).refused["x.y"]
    assert stream.principal.current.token_id == token_id(it.token) and not stream.session.closed


async def test_a_renewal_that_a_balancer_sends_elsewhere_reaches_the_stream(start):
    it = await start(relayed=True, renews=False)
    async with client(it.owner, "app") as app:
        await app.create_producer(it.topic)
        (stream,) = admitted(it.owner)
        new = token()
        reply = await renewal(it.nodes[1], f"Bearer {new}", stream_ids=stream_ids(it.owner))
        assert not reply.refused and not reply.HasField("error")
        assert stream.principal.current.credentials.token == new


async def test_a_reconnect_for_new_credentials_is_no_failure_of_messages(start):
    it = await start(renews=False)
    consumer = await it.app.subscribe(
        it.topic,
        "s",
        consumer_type=ConsumerType.Shared,
        dead_letter_policy=DeadLetterPolicy(max_deliveries=1),
    )
    await (await (await it.root.create_producer(it.topic)).send_many([b"1", b"2", b"3"]))
    in_hand = await consumer.receive(WAIT_MS)
    for _ in range(2):
        await it.lapse()
        await eventually(lambda: admitted(it.owner))
    rest = [await consumer.receive(WAIT_MS) for _ in range(2)]
    assert [(one.data, one.redelivery_count) for one in rest] == [(b"2", 0), (b"3", 0)]
    await consumer.acknowledge_many([in_hand, *rest])
    assert (await it.root.admin.topics.stats(it.topic)).dead_lettered_messages == 0


async def test_a_revoked_grant_is_no_failure_of_messages(start):
    it = await start()
    options = {
        "consumer_type": ConsumerType.Shared,
        "dead_letter_policy": DeadLetterPolicy(max_deliveries=1),
    }
    consumer = await it.app.subscribe(it.topic, "s", **options)
    await (await (await it.root.create_producer(it.topic)).send_many([b"1", b"2"]))
    await consumer.receive(WAIT_MS)
    await it.root.admin.permissions.revoke("app", namespace=NAMESPACE)
    await eventually(lambda: consumer.closed)
    other = await it.root.subscribe(it.topic, "s", **options)
    assert [(await other.receive(WAIT_MS)).redelivery_count for _ in range(2)] == [0, 0]


async def test_an_idle_active_consumer_stays_active_over_its_reconnect(start):
    it = await start(renews=False)
    await it.app.subscribe(it.topic, "s", consumer_type=ConsumerType.Failover)
    standby = await it.root.subscribe(it.topic, "s", consumer_type=ConsumerType.Failover)
    await it.lapse()
    await eventually(lambda: admitted(it.owner))
    picker = admitted(it.owner)[0].session._subscription.dispatcher._picker
    assert picker.is_active(admitted(it.owner)[0].session) and not standby.is_active


async def test_a_rival_waits_while_an_exclusive_consumer_reconnects(start):
    it = await start(renews=False)
    await it.app.subscribe(it.topic, "s")
    await it.lapse(OSError("no token yet"))
    rival = asyncio.ensure_future(it.root.subscribe(it.topic, "s"))
    await eventually(lambda: it.failures > 2)
    it.token = token()
    with pytest.raises(ConsumerBusy):
        await rival


@both_ways
@pytest.mark.parametrize("mode", [ProducerAccessMode.Exclusive, ProducerAccessMode.Shared])
async def test_a_producer_keeps_its_place_over_its_reconnect(start, relayed, mode, monkeypatch):
    it = await start(relayed, renews=False)
    leader = await it.app.create_producer(it.topic, access_mode=mode)
    standby = asyncio.ensure_future(
        it.root.create_producer(it.topic, access_mode=ProducerAccessMode.WaitForExclusive)
    )
    admission = it.owner.broker.registry.get(it.topic).publishing.admission
    await eventually(lambda: admission.waiting)
    if relayed:  # as when only the relay can tell, because a password changed
        reauthorize = admissions.Reauthorizer.reauthorize
        monkeypatch.setattr(
            admissions.Reauthorizer,
            "reauthorize",
            lambda self: (
                asyncio.sleep(0)
                if self is it.owner.broker.parts.reauthorizer
                else reauthorize(self)
            ),
        )
    await it.lapse()
    await leader.send(b"1")
    assert admission.waiting == 1
    with pytest.raises(ProducerBusy):
        await it.root.create_producer(it.topic)
    await leader.close()
    await (await standby).send(b"2")


async def test_a_producer_that_stays_away_loses_its_place(start):
    it = await start(renews=False, limits=BrokerLimits(exclusive_return_s=1))
    leader = await it.app.create_producer(it.topic, access_mode=ProducerAccessMode.Exclusive)
    await it.lapse(it.token)
    await it.root.create_producer(it.topic, access_mode=ProducerAccessMode.Exclusive)
    with pytest.raises(Unauthorized, match="revoked"):
        await leader.send(b"1")


@pytest.mark.parametrize(
    "meanwhile",
    [OSError("the secret store restarts"), token(exp=1), token(nbf=2**40)],
    ids=["failing", "expired", "early"],
)
async def test_late_credentials_end_nothing(start, meanwhile, monkeypatch):
    it, refused, allow = await start(renews=False), set(), CredentialRetries.allow
    monkeypatch.setattr(
        CredentialRetries, "allow", lambda self, error: refused.add(self) or allow(self, error)
    )
    consumer = await it.app.subscribe(re.compile(f"persistent://{NAMESPACE}/.*"), "s")
    producer = await it.app.create_producer(it.topic)
    puller = await it.app.create_puller(it.topic, "p")
    await puller.pull(wait_millis=0)
    await it.lapse(meanwhile)
    pulling = asyncio.ensure_future(puller.pull(wait_millis=WAIT_MS))
    await eventually(lambda: len(refused) >= 4)
    it.token = token()
    await producer.send(b"1")
    assert [one.data for one in await pulling] == [b"1"]
    assert (await consumer.receive(WAIT_MS)).data == b"1"
    await (await it.root.create_producer("later")).send(b"2")
    assert (await consumer.receive(WAIT_MS)).data == b"2"


async def test_credentials_that_stay_invalid_end_the_consumer(start):
    it = await start(renews=False)
    consumer = await it.app.subscribe(it.topic, "s")
    change_connection_settings(it.app, operation_timeout_s=0.1)
    await it.lapse(token(exp=1))
    with pytest.raises(Unauthorized, match="expired"):
        await consumer.receive(WAIT_MS)


async def test_a_waiting_pull_outlives_its_token(start):
    it = await start()
    puller = await it.app.create_puller(it.topic, "p")
    pulling = asyncio.ensure_future(puller.pull(wait_millis=WAIT_MS))
    await eventually(lambda: admitted(it.owner))
    await it.lapse()
    await (await it.root.create_producer(it.topic)).send(b"1")
    assert [(one.data, one.redelivery_count) for one in await pulling] == [(b"1", 0)]


def test_the_issuers_clock_may_be_ahead_but_a_token_expires_on_time():
    now_s = time.time()
    assert Verifier().identity(token(nbf=now_s + 20), [KEY]).role == "app"
    for claims, says in [
        ({"exp": now_s - 2}, "expired"),
        ({"nbf": "soon"}, "not a valid JSON Web Token"),
    ]:
        with pytest.raises(Unauthorized, match=says):
            Verifier().identity(token(**claims), [KEY])
