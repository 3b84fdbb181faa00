"""The policies on delays, subscribing and encryption, and properties, set by Pulsar's routes."""

from datetime import timedelta

import aiohttp
import pytest

from broker.protocols.pulsar.errors import PulsarCode
from magnetar import Client, ConsumerType, DeadLetterPolicy
from magnetar.errors import InvalidArgument, SubscriptionNotFound
from tests.broker.protocols.amqp import raw as amqp
from tests.broker.protocols.http.rest.world import Rest
from tests.broker.protocols.pulsar.raw import Refused, connected
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

NAMESPACE = "namespaces/public/default"
TOPIC = "persistent/public/default/t"
FULL = "persistent://public/default/t"
DAY = timedelta(days=1)
IN_2100_MS = 4_102_444_800_000
WAIT_MS = 30_000


@pytest.fixture
async def cluster():
    async with InProcessCluster() as cluster:
        yield cluster


@pytest.fixture
async def call(cluster):
    async with (
        cluster.broker("b1", pulsar_port=0, amqp_port=0) as node,
        aiohttp.ClientSession() as http,
    ):
        yield Rest(node, http)


@pytest.fixture
async def sdk(call):
    async with Client(f"magnetar://{call.node.address}") as client:
        yield client


async def set_policy(call: Rest, name: str, value: object) -> None:
    """Change a policy of the namespace, and wait until the topic follows it."""
    topic = call.node.broker.registry.get(FULL)
    before = topic and topic.policies
    assert (await call("POST", f"{NAMESPACE}/{name}", value))[0] == 204
    assert await call("GET", f"{NAMESPACE}/{name}") == (200, value)
    await eventually(lambda: topic is None or topic.policies != before)


def delays(*, active: bool) -> dict[str, object]:
    return {"active": active, "tickTime": 50, "maxDeliveryDelayInMillis": 60_000}


async def test_the_maximum_delay_is_accepted_under_its_name_in_go(call):
    body = {"active": True, "tickTime": 50, "maxDelayInMillis": 60_000}
    assert (await call("POST", f"{NAMESPACE}/delayedDelivery", body))[0] == 204
    assert await call("GET", f"{NAMESPACE}/delayedDelivery") == (200, delays(active=True))


async def test_a_connected_producer_follows_the_policy_on_delays(call, sdk):
    consumer = await sdk.subscribe("t", "s")
    producer = await sdk.create_producer("t")
    waiting = await producer.send(b"waits", deliver_after=DAY)

    await set_policy(call, "delayedDelivery", delays(active=True))
    with pytest.raises(InvalidArgument, match="max_delivery_delay_ms"):
        await producer.send(b"refused", deliver_after=DAY)
    with pytest.raises(InvalidArgument, match="max_delivery_delay_ms"):
        await sdk.admin.schedule.move("t", waiting, IN_2100_MS)
    messages = [{"payload": "a"}, {"payload": "b", "deliverAfterMs": 60_001}]
    response = await call("POST", f"/messaging/v1/{TOPIC}/publish", {"messages": messages})
    assert "nothing was stored" in str(response)
    async with connected(call.node.pulsar_address) as raw:
        await raw.open_producer(FULL)
        raw.publish(b"refused", sequence_id=0, deliver_at_ms=IN_2100_MS)
        assert (await raw.next("send_error"))[1].code == PulsarCode.NOT_ALLOWED

    await set_policy(call, "delayedDelivery", delays(active=False))
    await producer.send(b"at once", deliver_after=DAY)
    assert (await consumer.receive(WAIT_MS)).data == b"at once"
    await call("POST", f"{NAMESPACE}/delayedDelivery")
    assert await call("GET", f"{NAMESPACE}/delayedDelivery") == (204, "")


async def test_a_delayed_exchange_refuses_only_the_delay_that_is_too_long(call):
    await set_policy(call, "delayedDelivery", delays(active=True))
    async with amqp.connected(call.node.amqp_address) as raw:
        await raw.exchange("x", "x-delayed-message", **{"x-delayed-type": "fanout"})
        for delay_ms in (1, 3_600_000, 1):
            raw.start_publishing("", b"a", exchange="x", headers={"x-delay": delay_ms})
        assert await raw.confirmed() == [2]


@pytest.mark.parametrize("deliver_at_ms", [0, IN_2100_MS])
async def test_only_encrypted_batches_are_stored(call, deliver_at_ms):
    await set_policy(call, "encryptionRequired", True)
    async with connected(call.node.pulsar_address) as raw:
        with pytest.raises(Refused, match="encryption_required"):
            await raw.open_producer(FULL)
        await raw.open_producer(FULL, encrypted=True)
        raw.publish(b"a", sequence_id=0, deliver_at_ms=deliver_at_ms, encryption_keys=[b"key"])
        await raw.expect("send_receipt")
        raw.publish(b"b", sequence_id=1, deliver_at_ms=deliver_at_ms)
        with pytest.raises(Refused, match="encryption_required"):
            await raw.expect("send_receipt")


async def test_dead_letters_and_redrives_are_not_refused(call, sdk):
    policy = DeadLetterPolicy(max_deliveries=1, dead_letter_topic="dead")
    consumer = await sdk.subscribe(
        "t", "s", consumer_type=ConsumerType.Shared, dead_letter_policy=policy
    )
    await (await sdk.create_producer("t")).send(b"plain")
    await set_policy(call, "encryptionRequired", True)
    await set_policy(call, "autoSubscriptionCreation", {"allowAutoSubscriptionCreation": False})
    reader = await sdk.create_reader("dead")

    consumer.negative_acknowledge(await consumer.receive(WAIT_MS))

    assert (await reader.read_next(WAIT_MS)).data == b"plain"
    assert (await sdk.redrive("dead")).moved == 1
    assert (await consumer.receive(WAIT_MS)).data == b"plain"
    await call.node.broker.parts.forwarding.forwarder.ensure_subscription("dead", "kept")
    assert "kept" in await sdk.admin.subscriptions.list("dead")


async def test_a_created_subscription_reaches_new_partitions(call, sdk):
    await set_policy(call, "autoSubscriptionCreation", {"allowAutoSubscriptionCreation": False})
    await sdk.admin.topics.create("t", 2)
    with pytest.raises(SubscriptionNotFound, match="auto_create_subscriptions"):
        await sdk.subscribe("t", "s")
    await sdk.admin.subscriptions.create("t", "s")
    await sdk.admin.topics.resize("t", 3)

    consumer = await sdk.subscribe("t", "s")
    await (await sdk.create_producer("t-partition-2")).send(b"a")
    assert (await consumer.receive(WAIT_MS)).data == b"a"


@pytest.mark.parametrize("partitions", [0, 2])
async def test_properties_are_bounded_and_durable(cluster, call, sdk, partitions):
    await sdk.admin.topics.create("t", partitions, {"a": "1", "b": "2"})
    subscription = f"{TOPIC}/subscription/s"
    await call("PUT", subscription, {"ledgerId": -1, "entryId": -1, "properties": {"a": "1"}})
    assert await sdk.admin.subscriptions.properties("t", "s") == {"a": "1"}
    await sdk.admin.namespaces.set_properties("public/default", {"a": "1"})
    other = Rest(await cluster.start_broker("b2"), call.http)

    await other("PUT", f"{NAMESPACE}/property/b/2")
    assert await other("DELETE", f"{NAMESPACE}/property/a") == (200, "1")
    await other("DELETE", f"{TOPIC}/properties?key=a")
    for path in (NAMESPACE, TOPIC, subscription):
        assert (await other("PUT", f"{path}/properties", {"c": "3"}))[0] == 204
        assert "too large" in str(await other("PUT", f"{path}/properties", {"c": "x" * 70_000}))

    for _ in range(2):  # the second load reads a snapshot
        await sdk.admin.topics.unload("t")
        assert await call("GET", f"{subscription}/properties") == (200, {"c": "3"})
    for path in (NAMESPACE, TOPIC):
        assert await call("GET", f"{path}/properties") == (200, {"b": "2", "c": "3"})


async def test_the_first_consumer_gives_a_subscription_its_properties(call, sdk):
    async with connected(call.node.pulsar_address) as raw:
        for number in (1, 2):
            properties = [{"key": "a", "value": str(number)}]
            await raw.subscribe(
                FULL, consumer_id=number, type=1, subscription_properties=properties
            )
    assert await sdk.admin.subscriptions.properties("t", "s") == {"a": "1"}


async def test_a_consumer_with_too_large_properties_connects_as_in_release_0_4(call, sdk, caplog):
    async with connected(call.node.pulsar_address) as raw:
        await raw.subscribe(FULL, subscription_properties=[{"key": "a", "value": "x" * 5_000}])
    assert await sdk.admin.subscriptions.properties("t", "s") == {}
    assert "properties are too large: 5001 bytes" in caplog.text


async def test_a_reset_can_exclude_its_position(call, sdk):
    await sdk.admin.topics.create("t")
    await sdk.admin.subscriptions.create("t", "s")
    producer = await sdk.create_producer("t")
    for backlog, sent in enumerate(reversed([await producer.send(b"a") for _ in range(2)])):
        position = {"ledgerId": sent.ledger_id, "entryId": sent.entry_id, "excluded": True}
        await call("POST", f"{TOPIC}/subscription/s/resetcursor", position)

        cursor = (await call("GET", f"{TOPIC}/internalStats"))[1]["cursors"]["s"]
        assert cursor["messagesBacklog"] == backlog
        assert cursor["markDeletePosition"] == f"{sent.ledger_id}:{sent.entry_id}"


async def test_a_constant_policy_accepts_only_its_value(call):
    for name, accepted, refused in (
        ("subscriptionAuthMode", "None", "Prefix"),
        ("subscriptionTypesEnabled", ["Shared", "Key_Shared", "Failover", "Exclusive"], ["Shared"]),
        ("deduplicationSnapshotInterval", 0, 5),
    ):
        assert (await call("POST", f"{NAMESPACE}/{name}", accepted))[0] == 204
        assert (await call("POST", f"{NAMESPACE}/{name}", refused))[0] == 501
    path = f"{NAMESPACE}/schemaAutoUpdateCompatibilityStrategy"
    await call("PUT", path, "AutoUpdateDisabled")
    assert await call("GET", path) == (200, "AutoUpdateDisabled")


@pytest.mark.parametrize("partitions", [0, 2])
async def test_a_pattern_consumer_waits_for_the_subscription_of_a_new_topic(call, sdk, partitions):
    await set_policy(call, "autoSubscriptionCreation", {"allowAutoSubscriptionCreation": False})
    await sdk.admin.topics.create("a1", partitions)
    with pytest.raises(SubscriptionNotFound, match="auto_create_subscriptions"):
        await sdk.subscribe(pattern="a.", subscription_name="s")
    await sdk.admin.subscriptions.create("a1", "s")
    consumer = await sdk.subscribe(pattern="a.", subscription_name="s")

    await sdk.admin.topics.create("a2", partitions)
    for _ in range(partitions or 1):
        with pytest.raises(SubscriptionNotFound, match="default/a2"):
            await consumer.receive(WAIT_MS)
    assert not await sdk.admin.subscriptions.list("a2")
    await sdk.admin.subscriptions.create("a2", "s")

    for topic in ("a1", "a2"):
        await (await sdk.create_producer(topic)).send(topic.encode())
        assert (await consumer.receive(WAIT_MS)).data == topic.encode()
