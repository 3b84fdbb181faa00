"""Internal topics are left out of lists and refuse changes, through every protocol."""

import asyncio
from functools import partial

import aiohttp
import pytest

from broker.cluster.catalog.topic_lifecycle import TopicLifecycle
from broker.features.groups.coordinator import topic_of
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import cluster, topics
from broker.service.broker import Broker
from magnetar import Client, ConsumerType, DeadLetterPolicy
from magnetar.errors import (
    InvalidTopicName,
    LedgerError,
    MagnetarError,
    ResourceInUse,
    TopicNotFound,
)
from tests.broker.peers.sites import sites
from tests.broker.protocols.amqp import raw as amqp
from tests.broker.protocols.http.rest.world import Rest
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.mqtt import raw as mqtt
from tests.broker.protocols.rocketmq import raw as rocketmq
from tests.sim.kafka import wire
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

NAMESPACE = "public/default"
OFFSETS = "__consumer_offsets"
USERS = {"__consumer_offsets-16", "__exchange-rates", "__exchanges2", "__queue-1"}
INTERNAL = {OFFSETS, topic_of("g"), "__exchanges", "__exchange-later"}
PORTS = dict.fromkeys(("amqp_port", "kafka_port", "mqtt_port", "rocketmq_port"), 0)


@pytest.fixture
async def nodes():
    """Two brokers, so that some calls are forwarded."""
    async with (
        InProcessCluster() as made,
        made.broker("b1", **PORTS) as one,
        made.broker("b2") as other,
    ):
        yield one, other


@pytest.fixture
def node(nodes):
    return nodes[0]


@pytest.fixture
async def sdk(nodes):
    """A client of a namespace that has the topics `USERS` and `INTERNAL`."""
    async with (
        Client(f"magnetar://{nodes[1].address}") as client,
        kafka.connected(nodes[0].kafka_address) as raw,
    ):
        for name in USERS:
            await client.admin.topics.create(name)
        delayed = {"x-delayed-type": "fanout"}
        await client.admin.exchanges.create("later", "x-delayed-message", arguments=delayed)
        await client.admin.exchanges.create("rates", "fanout")
        assert not (await raw.metadata(OFFSETS)).error
        await eventually(partial(raw.commit, "g", "__exchanges2", 0), 0)
        yield client


def local(full_names) -> set[str]:
    return {one.rpartition("/")[2].removesuffix("-partition-0") for one in full_names}


async def listed(client: Client, **options) -> set[str]:
    return local(one.name for one in (await client.admin.topics.list(NAMESPACE, **options)).topics)


async def test_lists_and_patterns_have_only_users_topics_unless_asked(node, sdk):
    async with amqp.connected(node.amqp_address) as rabbit, aiohttp.ClientSession() as http:
        await rabbit.declare("temporary", exclusive=True)
        everything = (await sdk.admin.topics.list(NAMESPACE, include_internal=True)).topics
        rest = partial(Rest(node, http), "GET")

        assert await listed(sdk) == USERS
        assert local(one.name for one in everything if not one.internal) == USERS
        assert local(one.name for one in everything[1:] if one.internal) == INTERNAL
        assert everything[0].internal and everything[0].name.endswith("-temporary")
        assert local((await rest(f"persistent/{NAMESPACE}"))[1]) == USERS
        asked = await rest(f"namespaces/{NAMESPACE}/topics?includeSystemTopic=true")
        assert local(asked[1]) == USERS | INTERNAL

        async def shown(query: str) -> set[str]:
            _, page = await rest(f"/console/namespace?namespace={NAMESPACE}{query}")
            return {one for one in USERS | INTERNAL if f"{one}</a>" in page}

        await eventually(partial(shown, "&internal=1"), USERS | INTERNAL)
        assert await shown("") == USERS

    await sdk.subscribe(pattern=f"persistent://{NAMESPACE}/.*", subscription_name="all")
    subscriptions = sdk.admin.subscriptions.list
    assert {one for one in USERS | INTERNAL if "all" in await subscriptions(one)} == USERS


async def test_kafka_reads_its_offsets_and_changes_no_internal_topic(node, sdk):
    async with kafka.connected(node.kafka_address) as raw:
        found = (await raw.call(cluster.MetadataRequest(None))).topics
        assert {one.name: one.is_internal for one in found} == {
            OFFSETS: True,
            **dict.fromkeys(USERS, False),
        }
        deleted = await raw.call(topics.DeleteTopicsRequest(names=[*INTERNAL]), 4)
        assert {one.error for one in deleted.topics} == {KafkaCode.INVALID_TOPIC}

        async def errors(name: str) -> set[int]:
            produced = await raw.produce(name, wire.batch((1, b"key", b"value", ())))
            return {produced.error, (await raw.trim(name, 0)).error}

        for name in INTERNAL:
            await eventually(partial(errors, name), {KafkaCode.INVALID_TOPIC})

    assert b"__exchanges2" in (await (await sdk.create_reader(OFFSETS)).read_next(30_000)).key_bytes


async def test_no_call_changes_an_internal_topic(node, sdk):
    admin, user = sdk.admin, "__exchanges2"
    await (await sdk.create_producer(user)).send(b"to redrive")
    for name in INTERNAL:
        dead_letters = DeadLetterPolicy(1, name)
        for call in (
            partial(sdk.create_producer, name),
            partial(admin.topics.delete, name, force=True),
            partial(admin.topics.truncate, name),
            partial(admin.topics.terminate, name),
            partial(admin.topics.resize, name, 2),
            partial(sdk.redrive, user, to=name),
            partial(
                sdk.subscribe,
                user,
                "s",
                consumer_type=ConsumerType.Shared,
                dead_letter_policy=dead_letters,
            ),
        ):
            with pytest.raises(InvalidTopicName, match="internal topic"):
                await call()
        with pytest.raises(mqtt.Closed, match="internal topic"):
            async with mqtt.connected(node.mqtt_address, user=f"{NAMESPACE}/{name}/device"):
                pass
        async with aiohttp.ClientSession() as http:
            path, rest = f"persistent/{NAMESPACE}/{name}", Rest(node, http)
            path += "/partitions" * (name == OFFSETS)
            assert "internal topic" in str(await rest("DELETE", f"{path}?force=true"))
        async with rocketmq.connected(node.rocketmq_address) as raw:
            with pytest.raises(rocketmq.Refused, match="internal topic"):
                await raw.send(name, b"message")

    assert await listed(sdk, include_internal=True) == USERS | INTERNAL


async def test_nothing_removes_the_messages_of_a_delayed_exchange(sdk):
    admin, topic = sdk.admin, "__exchange-later"
    for call in (
        partial(admin.policies.set, {"message_ttl_ms": 1}, topic=topic),
        partial(admin.subscriptions.delete, topic, "queue", True),
        partial(admin.subscriptions.clear_backlog, topic, "queue"),
        partial(sdk.subscribe, topic, "queue", consumer_type=ConsumerType.Shared),
    ):
        with pytest.raises(InvalidTopicName, match="internal topic"):
            await call()

    await admin.policies.set({"ack_quorum": 1, "message_ttl_ms": None}, topic=topic)


async def test_other_names_with_two_underscores_are_ordinary(node, sdk):
    for name in USERS:
        async with mqtt.connected(node.mqtt_address, user=f"{NAMESPACE}/{name}/device") as device:
            assert not await device.publish("key", b"one")
        await (await sdk.create_producer(name)).send(b"two")
        assert (await sdk.admin.topics.stats(name)).messages == 2
        await sdk.admin.topics.delete(name, force=True)


async def test_a_client_does_not_create_a_coordinators_topic(node):
    async with Client(f"magnetar://{node.address}") as client:
        with pytest.raises(InvalidTopicName, match="internal topic"):
            await client.admin.topics.create("__exchanges", partitions=2)
        for call in (client.create_producer, client.create_reader):
            with pytest.raises(TopicNotFound, match="reserved"):
                await call("__exchanges")

        assert not await listed(client, include_internal=True)


async def test_coordinators_do_not_count_towards_the_limit_of_topics(node):
    async with Client(f"magnetar://{node.address}") as client:
        await client.admin.policies.set({"max_topics_per_namespace": 1}, namespace=NAMESPACE)
        await client.admin.queues.create("q")
        async with client.transaction() as transaction:
            (await client.create_producer("q")).send(b"one", transaction=transaction)


async def test_a_namespace_is_deleted_with_its_internal_topics(sdk):
    admin = sdk.admin
    await admin.namespaces.create("public/other")
    producer = await sdk.create_producer("__exchanges2")
    for _ in range(40):  # leaves idle coordinators
        async with sdk.transaction() as finished:
            producer.send(b"one", transaction=finished)
    transaction = sdk.transaction()
    for topic in ("__exchanges2", "public/other/t"):
        await (await sdk.create_producer(topic)).send(b"one", transaction=transaction)
    with pytest.raises(ResourceInUse, match="has 4 topics"):
        await admin.namespaces.delete(NAMESPACE)
    for name in USERS:
        await admin.topics.delete(name, force=True)
    before = await listed(sdk, include_internal=True)
    with pytest.raises(ResourceInUse, match="unfinished transactions"):
        await admin.namespaces.delete(NAMESPACE)
    assert await listed(sdk, include_internal=True) == before > INTERNAL
    await transaction.abort()

    async def is_deleted() -> bool:
        [error] = await asyncio.gather(admin.namespaces.delete(NAMESPACE), return_exceptions=True)
        return error is None

    await eventually(is_deleted)
    await admin.namespaces.create(NAMESPACE)
    assert not await listed(sdk, include_internal=True)


async def test_a_namespace_keeps_a_coordinator_that_cannot_be_read_now(node, monkeypatch):
    async def unavailable(*_arguments, **_options):
        raise LedgerError("the bookies are down")

    async with Client(f"magnetar://{node.address}", operation_timeout_seconds=1) as client:
        await client.admin.namespaces.create("public/other")
        transaction = client.transaction()
        for topic in ("t", "public/other/t"):
            await (await client.create_producer(topic)).send(b"one", transaction=transaction)
        await client.admin.topics.delete("t", force=True)
        before = await listed(client, include_internal=True)

        with monkeypatch.context() as patch, pytest.raises(MagnetarError, match="bookies are down"):
            patch.setattr(Broker, "existing_topic", unavailable)
            patch.setattr(TopicLifecycle, "_existing", unavailable)
            await client.admin.namespaces.delete(NAMESPACE)

        assert await listed(client, include_internal=True) == before != set()
        await transaction.abort()


async def test_a_namespace_with_internal_topics_fails_over():
    async with sites("east", "west") as (east, west):
        admin = east.client.admin
        replicated = {"replication_clusters": "east,west", "active_cluster": "east"}
        await admin.namespaces.create("public/shop", replicated)
        await admin.queues.create("q", namespace="public/shop")
        async with east.client.transaction() as transaction:
            (await east.client.create_producer("public/shop/q")).send(b"a", transaction=transaction)

        async def is_done() -> bool:
            return not (await admin.clusters.failover("public/shop", "west")).waiting

        await eventually(is_done)
        assert (await west.client.admin.topics.stats("public/shop/q")).messages == 1
