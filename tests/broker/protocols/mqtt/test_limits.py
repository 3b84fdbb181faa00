"""The dispatch rates and the bounds of a topic, for MQTT clients."""

import pytest

from magnetar.errors import ConsumerBusy, ProducerBusy
from tests.broker.protocols.mqtt.raw import PERSISTENT, Closed
from tests.support.waiting import eventually

BODIES = [b"%d" % number for number in range(20)]
QUOTA_EXCEEDED = 0x97


async def limit(cluster, **policies) -> None:
    await (await cluster.sdk()).admin.policies.set(policies, namespace="public/default")


@pytest.mark.parametrize("rate", ["dispatch_rate", "subscription_dispatch_rate"])
@pytest.mark.parametrize(("name", "qos"), [("a", 0), ("a", 1), ("$share/g/a", 1)])
async def test_a_rate_holds_messages_back_in_their_order(cluster, rate, name, qos):
    await limit(cluster, **{f"{rate}_messages": 3, f"{rate}_period_s": 86_400})
    subscriber, publisher = await cluster.client(), await cluster.client()
    await subscriber.subscribe(name, qos=qos)
    await publisher.publish("a", *BODIES)

    assert await subscriber.payloads(3) == BODIES[:3]
    await subscriber.unsubscribe("none")  # its response follows all that was sent
    assert not subscriber.messages

    await limit(cluster, **{f"{rate}_messages": None})
    assert await subscriber.payloads(17) == BODIES[3:]


async def test_subscribers_take_turns_as_the_rate_refills(cluster):
    await limit(cluster, dispatch_rate_messages=50)
    subscribers = [await cluster.client() for _ in range(3)]
    for one in subscribers:
        await one.subscribe("a")
    await (await cluster.client()).publish("a", *BODIES)

    for one in subscribers:
        assert await one.payloads(20) == BODIES


async def test_a_connection_with_a_subscription_is_a_consumer(cluster):
    await limit(cluster, max_consumers_per_topic=1)
    first, second = await cluster.client("first", **PERSISTENT), await cluster.client()
    assert await first.subscribe("a", "b") == [1, 1]
    assert await second.subscribe("a") == [QUOTA_EXCEEDED]
    with pytest.raises(ConsumerBusy):
        await (await cluster.sdk()).subscribe("mqtt", "s")

    await (await cluster.client("first", **PERSISTENT)).disconnect()
    await eventually(lambda: second.subscribe("a"), [1])
    with pytest.raises(Closed) as refused:
        await cluster.client("first", **PERSISTENT)
    assert refused.value.reason == QUOTA_EXCEEDED

    await second.unsubscribe("a")
    assert (await cluster.client("first", **PERSISTENT)).session_present


async def test_a_connection_that_has_published_is_a_producer(cluster):
    await limit(cluster, max_producers_per_topic=2)
    first, second, third = [await cluster.client() for _ in range(3)]
    assert [await one.publish("a", b"") for one in (first, second, first)] == [0, 0, 0]
    assert await third.publish("a", b"") == QUOTA_EXCEEDED
    with pytest.raises(ProducerBusy):
        await (await cluster.sdk()).create_producer("mqtt")

    await first.disconnect()
    await eventually(lambda: third.publish("a", b""), 0)
