"""TLS, logins, namespaces and permissions of Kafka's clients."""

import asyncio
import time

import pytest

from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import cluster, groups, records, topics, transactions
from broker.settings import AuthenticationLimits
from magnetar.entry.kafka import TRANSACTIONAL
from tests.broker.access.guarded import KEY, access, client
from tests.broker.access.passwords import users
from tests.broker.protocols.kafka.conftest import KAFKA
from tests.broker.protocols.kafka.raw import connected
from tests.broker.protocols.kafka.secured import SALES, grant, logged_in, node, password, publish
from tests.broker.protocols.kafka.sharing import WAIT_MS, take
from tests.certificates import Authority
from tests.sim.kafka.share_member import ACCEPT, ShareMember
from tests.sim.kafka.wire import batch
from tests.support.waiting import eventually

__all__ = ["node"]


@pytest.mark.extended
async def test_confluent_kafka_logs_in_by_plain_and_oauthbearer(node):
    sasl = {"security.protocol": "SASL_PLAINTEXT"}
    plain = {
        "sasl.mechanism": "PLAIN",
        "sasl.username": f"{SALES}/app",
        "sasl.password": password("app"),
    }
    token = KEY.sign({"sub": "app"}), time.time() + 600, "app", {"namespace": SALES}

    await publish(node, **sasl, **plain)
    await publish(node, **sasl, **{"sasl.mechanism": "OAUTHBEARER", "oauth_cb": lambda _: token})

    async with client(node, "boss") as boss:
        assert (await boss.admin.topics.stats(f"{SALES}/t")).messages == 2


@pytest.mark.extended
async def test_confluent_kafka_uses_tls_with_a_password_or_a_certificate(made, tmp_path):
    users(tmp_path / "users", "set", "root", given="open: sesame\n")
    authority = Authority(tmp_path)
    root, own = authority.issue("root"), authority.issue("b", mutual=True)
    settings = access(users_file=str(tmp_path / "users"), certificate_role="cn")
    tls = {
        "ssl.ca.location": own.trust_certs,
        "ssl.certificate.location": root.certificate,
        "ssl.key.location": root.key,
    }
    plain = {"sasl.mechanism": "PLAIN", "sasl.username": "root", "sasl.password": "open: sesame"}
    async with made.broker("b1", access=settings, tls=own, **KAFKA) as node:
        await publish(node, **tls, **{"security.protocol": "SSL"})
        await publish(node, **tls, **plain, **{"security.protocol": "SASL_SSL"})


@pytest.mark.extended
async def test_a_connection_that_only_reads_ends_with_its_user(made, tmp_path):
    users(file := tmp_path / "users", "set", "root", given="secret\n")
    settings = access(users_file=str(file), limits=AuthenticationLimits(cache_s=1))
    async with (
        made.broker("b1", access=settings, **KAFKA) as node,
        connected(node.kafka_address) as raw,
    ):
        assert not (await raw.log_in("root", "secret")).error
        await raw.create("t")

        users(file, "delete", "root")

        with pytest.raises(ConnectionError):
            await eventually(lambda: raw.fetch("t"), "closed")


async def test_a_waiting_fetch_gets_no_record_after_its_right_has_ended(node):
    await grant(node, "reader", ["consume"], namespace=SALES)
    async with (
        logged_in(node, "reader") as waiting,
        logged_in(node, "reader") as other,
        logged_in(node, "boss") as boss,
        client(node, "boss") as sdk,
    ):

        async def fetch_ends_with(code: int) -> bool:
            return (await other.fetch("t")).error == code

        await eventually(lambda: fetch_ends_with(0))
        fetching = asyncio.create_task(waiting.fetch("t", wait_ms=30_000))
        await eventually(
            lambda: node.broker.registry.get(f"persistent://{SALES}/t-partition-0").fetcher.waiting
        )
        await sdk.admin.permissions.revoke("reader", namespace=SALES)
        await eventually(lambda: fetch_ends_with(KafkaCode.TOPIC_AUTHORIZATION_FAILED))

        assert not (await boss.produce("t", batch(b"secret"))).error

        result = await fetching
        assert (result.error, bytes(result.records)) == (KafkaCode.TOPIC_AUTHORIZATION_FAILED, b"")


async def test_without_a_login_nothing_is_served_and_frames_are_small(node):
    async with connected(node.kafka_address) as raw, connected(node.kafka_address) as large:
        assert not (await raw.call(cluster.ApiVersionsRequest())).error
        large.writer.write((1 << 20).to_bytes(4, "big"))
        for refused in (raw.metadata("t"), large.frame()):
            with pytest.raises(ConnectionError):
                await refused


@pytest.mark.parametrize(
    ("user", "secret"), [("app", "token:wrong"), ("app", "guess"), ("../x/app", password("app"))]
)
async def test_a_wrong_login_gets_its_reason_and_ends_the_connection(node, user, secret):
    async with connected(node.kafka_address) as raw:
        refused = await raw.log_in(user, secret)

        assert refused.error == KafkaCode.SASL_AUTHENTICATION_FAILED and refused.message
        with pytest.raises(ConnectionError):
            await raw.frame()


async def test_a_role_can_do_only_what_it_was_granted(node):
    await grant(node, "reader", ["consume"], topic=f"{SALES}/t")
    await grant(node, "member", ["consume"], namespace=SALES)
    async with (
        logged_in(node, "app") as app,
        logged_in(node, "reader") as reader,
        logged_in(node, "member") as member,
    ):
        assert not (await app.produce("t", batch(b"a"))).error
        assert not (await app.metadata("other", may_create=True)).error
        assert await reader.values("t") == {0: b"a"}
        assert not await member.commit("g", "t", 1)

        refused = [app.fetch("t"), app.offset("t", -1), app.create("new"), app.trim("t", 1)]
        refused += [
            reader.produce("t", batch(b"b")),
            reader.fetch("other"),
            reader.metadata("other"),
        ]
        assert {(await one).error for one in refused} == {KafkaCode.TOPIC_AUTHORIZATION_FAILED}
        assert await app.commit("g", "t", 0) == KafkaCode.GROUP_AUTHORIZATION_FAILED
        assert (await reader.committed("g", "t")).error == KafkaCode.GROUP_AUTHORIZATION_FAILED
        assert [one.name for one in (await reader.call(cluster.MetadataRequest(None))).topics] == [
            "t"
        ]
        assert not (await app.call(groups.ListGroupsRequest())).groups


async def test_namespaces_have_their_own_topics_and_groups(node):
    async with (
        logged_in(node, "root") as sales,
        logged_in(node, "root", "public/default") as public,
    ):
        await public.create("t")
        await sales.produce("t", batch(b"a"))
        await sales.commit("g", "t", 1)

        assert (await public.values("t"), (await public.committed("g", "t")).offset) == ({}, -1)


async def test_a_revoked_grant_stops_a_connected_consumer_and_producer(node):
    await grant(node, "app", ["produce", "consume"], namespace=SALES)
    async with logged_in(node, "app") as app, client(node, "boss") as boss:
        await app.produce("t", batch(b"a"))
        await app.fetch("t")

        await boss.admin.permissions.revoke("app", namespace=SALES)
        await node.broker.parts.reauthorizer.reauthorize()

        assert (await app.fetch("t")).error == (await app.produce("t", batch(b"b"))).error == 29


async def test_a_login_is_renewed_with_the_same_role_and_ends_with_its_token(node, monkeypatch):
    now_s, user = time.time(), f"{SALES}/app"
    async with connected(node.kafka_address) as renewed, connected(node.kafka_address) as expired:
        for raw in (renewed, expired):
            response = await raw.log_in(user, password("app", exp=now_s + 600))
            assert 0 < response.session_lifetime_ms <= 600_000
            await raw.produce("t", batch(b"a"))
        assert not (await renewed.log_in(user, password("app"))).error

        monkeypatch.setattr(type(node.broker.clock), "wall_ms", lambda _: int(now_s + 700) * 1000)
        await node.broker.parts.reauthorizer.reauthorize()

        assert (await renewed.produce("t", batch(b"b"))).base_offset == 2
        with pytest.raises(ConnectionError):
            await expired.produce("t", batch(b"c"))
        assert (
            await renewed.log_in(user, password("root"))
        ).error == KafkaCode.SASL_AUTHENTICATION_FAILED


async def test_the_records_of_a_share_member_whose_token_expires_go_to_another(node, monkeypatch):
    """They are reserved for `consumer_return_ms`, and that delivery does not count."""
    await grant(node, "member", ["consume"], namespace=SALES)
    async with client(node, "boss") as boss:
        await boss.admin.policies.set({"consumer_return_ms": 20}, namespace=SALES)
    now_s = time.time()
    async with (
        logged_in(node, "app") as app,
        logged_in(node, "member") as lasting,
        connected(node.kafka_address) as expiring,
    ):
        await expiring.log_in(f"{SALES}/member", password("member", exp=now_s + 600))
        first, second = ShareMember(expiring.call, "m1"), ShareMember(lasting.call, "m2")
        for one in (first, second):
            assert not (await one.heartbeat("t")).error
        await app.produce("t", batch(b"a"))
        assert await take(first, 1) == {0: (b"a", 1)}

        monkeypatch.setattr(type(node.broker.clock), "wall_ms", lambda _: int(now_s + 700) * 1000)
        await node.broker.parts.reauthorizer.reauthorize()
        await app.produce("t", batch(b"b"))

        assert await take(second, 2) == {0: (b"a", 1), 1: (b"b", 1)}
        assert not await second.acknowledge({0: ACCEPT, 1: ACCEPT})
        await app.produce("t", batch(b"c"))
        with pytest.raises(ConnectionError):
            await first.fetch(WAIT_MS)
        assert await take(second, 1) == {2: (b"c", 1)}


async def test_a_transactional_id_needs_the_permission_to_produce_in_the_namespace(node):
    await grant(node, "narrow", ["produce"], topic=f"{SALES}/t")
    errors = []
    for role in ("narrow", "app"):
        async with logged_in(node, role) as raw:
            errors.append((await raw.call(cluster.FindCoordinatorRequest("id", 1), 3)).error)
            errors.append((await raw.call(records.InitProducerIdRequest("id", 1_000))).error)

    assert errors == [KafkaCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED] * 2 + [0, 0]


async def test_a_batch_needs_the_permission_for_the_transaction_that_it_joins(node):
    await grant(node, "narrow", ["produce"], topic=f"{SALES}/t")
    async with logged_in(node, "app") as app, logged_in(node, "narrow") as narrow:
        began = await app.call(records.InitProducerIdRequest("id", 60_000))
        producer = {"producer_id": began.producer_id, "producer_epoch": began.producer_epoch}
        added = transactions.AddPartitionsToTxnRequest(
            "id", *producer.values(), [transactions.TopicPartitions("t", [0])]
        )
        await app.call(added)
        content = batch(b"x", attributes=TRANSACTIONAL, base_sequence=0, **producer)

        refused = await narrow.produce("t", content)
        stored = await app.produce("t", content)

    assert refused.error == KafkaCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    assert (stored.error, stored.base_offset) == (0, 0)


async def test_segments_are_not_limits_that_need_a_superuser(node):
    async with logged_in(node, "boss") as boss:
        # Kafka Streams creates its repartition topics with `segment.bytes`.
        configs = {"segment.bytes": "52428800", "segment.ms": "600000"}
        assert not (await boss.create("repartition", configs=configs)).error
        deleted = await boss.call(topics.DeleteTopicsRequest(names=["repartition"]), 5)
        assert not deleted.topics[0].error

        refused = await boss.create("large", configs={"max.message.bytes": "20000000"})
        assert refused.error == KafkaCode.TOPIC_AUTHORIZATION_FAILED
        assert "superusers" in refused.message
