"""Faults that were reported about the users, ACLs, connections and quotas of other brokers."""

import asyncio
from contextlib import AsyncExitStack
from types import SimpleNamespace

import confluent_kafka
import pytest
from confluent_kafka import KafkaError, TopicPartition

from broker.features.mqtt.events import Event
from broker.protocols.amqp.methods import Method
from broker.service.monitoring import tenant_usage
from magnetar import AuthenticationBasic, ConsumerType, InitialPosition
from magnetar.admin.acl_values import Acl
from magnetar.errors import BacklogQuotaExceeded
from tests.broker.access.guarded import ORDERS, access, bearer, client, get, prepare
from tests.broker.access.open_connections import PASSWORD, PORTS, listed
from tests.broker.protocols.amqp import raw as amqp
from tests.broker.protocols.mqtt import raw as mqtt
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

WAIT_S = 30


@pytest.fixture
async def it(made, monkeypatch):
    monkeypatch.setattr(tenant_usage, "INTERVAL_S", 0.05)
    monkeypatch.setattr(tenant_usage, "STORAGE_WINDOW_S", 0.2)
    async with made.broker("b1", access=access(), **PORTS) as node:
        await prepare(node)
        async with client(node, "root") as root:
            admin = root.admin
            for name in ("alice", "bob"):
                await admin.users.create(name, PASSWORD, tenant="shop", groups=["staff"])
            await admin.permissions.grant("staff", ["produce", "consume"], namespace="shop/sales")
            await admin.topics.create(ORDERS)
            yield SimpleNamespace(node=node, admin=admin)


async def limit(it, **changes: int) -> None:
    limits = await it.admin.tenants.set_limits("shop", changes)
    await eventually(lambda: it.node.broker.tenant_limits.of("shop") == limits)


async def fill_storage(it) -> None:
    await limit(it, max_storage_bytes=1)
    await eventually(lambda: it.node.broker.parts._tenant_quotas.get("shop").is_full)


def device(it, client_id="", user="alice", **options):
    login = {"user": f"shop/sales/{user}", "password": PASSWORD}
    return mqtt.connected(it.node.mqtt_address, client_id, **login | options)


def worker(it):
    return amqp.connected(it.node.amqp_address, "alice", PASSWORD, "shop/sales")


def sdk(it):
    return client(it.node, authentication=AuthenticationBasic("shop/alice", PASSWORD))


def kafka_settings(it, user="alice", password=PASSWORD) -> dict:
    return {
        "bootstrap.servers": str(it.node.kafka_address),
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": f"shop/sales/{user}",
        "sasl.password": password,
        "log_level": 0,
    }


async def flush(producer) -> None:
    assert not await asyncio.to_thread(producer.flush, WAIT_S)


# --- users and ACLs


async def test_scram_accepts_any_characters_in_a_name_and_a_password(it):
    name, password, results = "Bö,qu=ard", "a,b=c ü\u00a0ª $@", []
    await it.admin.users.create(name, password, tenant="shop", groups=["staff"])
    producer = confluent_kafka.Producer(kafka_settings(it, name, password))

    producer.produce("orders", b"x", on_delivery=lambda error, _: results.append(error))
    await flush(producer)

    assert results == [None]


async def test_the_end_of_a_rotation_closes_only_the_connections_with_the_old_password(it):
    async with device(it) as old:
        await it.admin.users.set_password("alice", "a new one", tenant="shop", keep_previous=True)
        async with device(it, password="a new one") as new:
            await old.sync()

            await it.admin.users.end_rotation("alice", tenant="shop")

            assert await old.closed()
            await new.sync()


async def test_a_denial_stops_a_persistent_session_and_a_new_will(it):
    async with device(it, "d", **mqtt.PERSISTENT) as raw:
        await raw.subscribe("#")
        denials = [
            Acl("User:alice", "read", "topic", "mqtt", permission="deny"),
            Acl("User:bob", "write", "topic", "mqtt", permission="deny"),
        ]

        await it.admin.acls.create("shop/sales", denials)

        assert await raw.closed()
    for refused in (
        device(it, "d", **mqtt.PERSISTENT),
        device(it, user="bob", will=mqtt.Will("a", b"gone")),
    ):
        with pytest.raises(mqtt.Closed, match="0x87"):
            async with refused:
                pass


# --- the limit of connections


async def test_a_kafka_client_at_the_limit_sees_no_failed_login_and_retries(it):
    await limit(it, max_connections=2)
    errors, results = [], []
    async with device(it), device(it):
        producer = confluent_kafka.Producer(kafka_settings(it), error_cb=errors.append)
        producer.produce("orders", b"x", on_delivery=lambda error, _: results.append(error))
        await eventually(lambda: producer.poll(0) or errors)
    await flush(producer)

    assert results == [None]
    assert KafkaError._AUTHENTICATION not in [one.code() for one in errors], errors
    metrics = (await get(it.node, "/metrics", bearer("root")))[1]
    assert 'magnetar_broker_refused_connections_total{protocol="mqtt"} 0.0' in metrics
    assert 'magnetar_broker_refused_connections_total{protocol="kafka"} 0.0' not in metrics


async def test_a_device_at_the_limit_replaces_its_own_stale_connection(it):
    await limit(it, max_connections=1)
    async with device(it, "d", **mqtt.PERSISTENT) as stale:
        for other in (device(it, "e"), device(it, "d", user="bob")):
            with pytest.raises(mqtt.Closed, match="0x97"):
                async with other:
                    pass
        await stale.sync()

        async with device(it, "d", **mqtt.PERSISTENT) as second:
            assert (await stale.closed(), second.session_present) == (0x8E, True)
            async with device(it, "d", **mqtt.PERSISTENT):
                assert await second.closed() == 0x8E
                assert len(await listed(it.admin)) == 1


async def test_a_burst_of_logins_neither_exceeds_the_limit_nor_leaks_connections(it):
    await limit(it, max_connections=3)
    for _ in range(2):
        async with AsyncExitStack() as stack:
            logins = [stack.enter_async_context(x(it)) for x in (device, worker) * 5]
            results = await asyncio.gather(*logins, return_exceptions=True)
            assert sum(not isinstance(one, Exception) for one in results) == 3
        await eventually(lambda: not it.node.broker.connections.all())


# --- an administrator's close


async def test_a_closed_device_has_its_will_published_and_keeps_its_messages(it):
    async with device(it, user="bob") as watcher:
        await watcher.subscribe("status")
        async with device(it, "d", will=mqtt.Will("status", b"gone"), **mqtt.PERSISTENT) as raw:
            await raw.subscribe("jobs")
            await watcher.publish("jobs", b"job")
            await raw.peek()

            await it.admin.connections.close_user("alice", tenant="shop")

            assert await raw.closed() == 0x98
        assert await watcher.payloads() == [b"gone"]
    async with device(it, "d", **mqtt.PERSISTENT) as raw:
        assert await raw.payloads() == [b"job"]


async def test_closing_an_amqp_consumer_counts_no_more_than_its_own_close(it):
    async def deliveries(queue: str, *, by_administrator: bool) -> int:
        """Return in how many of four connections a message arrives."""
        async with worker(it) as raw:
            await raw.declare(queue, queue_type="quorum", delivery_limit=1)
            await raw.publish(queue, b"held")
        count = 0
        for number in range(4):
            async with worker(it) as raw:
                await raw.consume(queue)
                await raw.publish(queue, last := b"%d" % number)
                await raw.until(lambda: last in [one.body for one in raw.deliveries])
                count += b"held" in [one.body for one in raw.deliveries]
                if by_administrator:
                    await it.admin.connections.close_user("alice", tenant="shop")
                    with pytest.raises(amqp.Closed, match="320"):
                        await raw.response()
                else:
                    await raw.close()
        return count

    closed = await deliveries("a", by_administrator=True)

    assert closed >= await deliveries("b", by_administrator=False) == 2


async def test_closing_a_consumer_of_the_sdk_counts_no_failed_delivery(it):
    options = {"consumer_type": ConsumerType.Shared, "initial_position": InitialPosition.Earliest}
    async with sdk(it) as alice, alice.subscribe(ORDERS, "s", **options) as consumer:
        producer = await alice.create_producer(ORDERS)
        for data in (b"1", b"2"):
            await producer.send(data)
        first = await consumer.receive()

        await it.admin.connections.close_user("alice", tenant="shop")

        await producer.send(b"3")
        found = [first]
        async with asyncio.timeout(WAIT_S):
            while {one.data for one in found} != {b"1", b"2", b"3"}:
                found.append(await consumer.receive())
        assert {one.redelivery_count for one in found} == {0}


# --- the limits of rates and storage


async def test_a_throttled_device_gets_ping_responses_while_its_publishes_wait(it):
    await limit(it, publish_rate_messages=1)
    async with device(it, keep_alive_s=1) as raw:
        for _ in range(5_000):
            raw.start_publishing("a", bytes(100), qos=0)
        raw.start_ping()

        async with asyncio.timeout(WAIT_S):
            await raw.response(Event.PINGRESP)


async def test_transactions_of_the_sdk_end_at_the_storage_limit(it):
    async with sdk(it) as alice, alice.subscribe(ORDERS, "s") as consumer:
        producer = await alice.create_producer(ORDERS)
        aborted, committed = alice.transaction(), alice.transaction()
        await producer.send(b"aborted", transaction=aborted)
        await producer.send(b"committed", transaction=committed)
        await fill_storage(it)
        with pytest.raises(BacklogQuotaExceeded):
            await producer.send(b"refused")

        await aborted.abort()
        await committed.commit()

        message = await consumer.receive(timeout_millis=WAIT_S * 1_000)
        assert message.data == b"committed"
        async with alice.transaction() as transaction:
            consumer.acknowledge(message, transaction=transaction)


async def test_kafkas_transactions_and_commits_work_at_the_storage_limit(it):
    settings = kafka_settings(it)
    producers = [confluent_kafka.Producer(settings | {"transactional.id": x}) for x in "ab"]
    consumer = confluent_kafka.Consumer(settings | {"group.id": "g"})

    def begin() -> None:
        for producer, value in zip(producers, (b"aborted", b"committed"), strict=True):
            producer.init_transactions(WAIT_S)
            producer.begin_transaction()
            producer.produce("orders", value)
            assert not producer.flush(WAIT_S)

    def end() -> tuple[bytes, int]:
        producers[0].abort_transaction(WAIT_S)
        offsets, group = [TopicPartition("orders", 0, 1)], consumer.consumer_group_metadata()
        producers[1].send_offsets_to_transaction(offsets, group, WAIT_S)
        producers[1].commit_transaction(WAIT_S)
        consumer.assign([TopicPartition("orders", 0, 0)])
        message = consumer.poll(WAIT_S)
        consumer.commit(message, asynchronous=False)
        [stored] = consumer.committed([TopicPartition("orders", 0)], WAIT_S)
        consumer.close()
        return message.value(), stored.offset - message.offset()

    await asyncio.to_thread(begin)
    await fill_storage(it)

    assert await asyncio.to_thread(end) == (b"committed", 1)


async def test_queues_and_sessions_work_at_the_storage_limit(it):
    async with worker(it) as raw, device(it, "old", **mqtt.PERSISTENT) as old:
        await raw.declare("full")
        await raw.publish("full", b"1", b"2", b"3")
        await old.subscribe("a")
        await old.publish("a", b"queued")
        await fill_storage(it)
        assert await old.publish("a", b"refused") == 0x97

        await raw.declare("new")
        await raw.exchange("x")
        await raw.bind("new", "x")
        assert (await raw.get("full")).body == b"1"
        assert await raw.call(Method.QUEUE_PURGE, 0, "full", False) == [2]
        async with device(it, "old", **mqtt.PERSISTENT) as resumed:
            assert await resumed.payloads() == [b"queued"]
        async with device(it, "new", will=mqtt.Will("a", b"gone"), **mqtt.PERSISTENT) as new:
            assert await new.subscribe("b") == [1]
        await raw.delete("new")
        await raw.delete("full")


async def test_a_tenant_that_is_created_again_starts_without_usage(it):
    async with sdk(it) as alice:
        await (await alice.create_producer(ORDERS)).send(bytes(10_000))
    await fill_storage(it)
    await it.admin.topics.delete(ORDERS, force=True)
    await it.admin.namespaces.delete("shop/sales")
    await it.admin.tenants.delete("shop")

    await prepare(it.node)
    await limit(it, max_storage_bytes=5_000, max_topics=1)

    await eventually(lambda: not it.node.broker.parts._tenant_quotas.get("shop").is_full)
    async with client(it.node, "app") as app:
        await (await app.create_producer("shop/sales/other")).send(b"x")
