"""Consumers, readers and pullers get their messages at the dispatch rates."""

from typing import Any

import pytest

from magnetar import ConsumerType, InitialPosition, MessageId
from tests.broker.topic.rates.conftest import WAIT_S, Limited
from tests.broker.world import TOPIC, Publisher, Subscriber, settle
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

MESSAGES = [b"%d" % number for number in range(200)]


async def publish(limited: Limited, topic: str = "t", **options: Any) -> None:
    producer = await limited.client.create_producer(topic)
    for number, content in enumerate(MESSAGES):
        producer.send(content, partition_key=f"key {number % 7}", **options)
    await producer.flush()


def delivered(limited: Limited) -> int:
    return sum(
        one.traffic.messages
        for topic in limited.node.broker.registry.all()
        for one in topic.subscriptions()
    )


async def expect_100_per_second(limited: Limited, topic: str, who: str) -> None:
    for count in (100, 150):
        await eventually(lambda count=count: delivered(limited) >= count)
        assert (await limited.blocked(topic, "dispatch_rate")).endswith(f"slowed down: {who}")
        assert delivered(limited) == count
        limited.now_s += 0.5


@pytest.mark.parametrize("kind", ConsumerType)
async def test_every_type_of_subscription_keeps_the_rate_and_the_order(
    limited: Limited, kind: ConsumerType
) -> None:
    await limited.limit(subscription_dispatch_rate_messages=100)
    consumer = await limited.client.subscribe("t", "s", consumer_type=kind, consumer_name="c")

    await publish(limited)

    await expect_100_per_second(limited, "t", "c")
    assert [(await consumer.receive(WAIT_S * 1000)).data for _ in MESSAGES] == MESSAGES


async def test_delayed_messages_that_are_due_together_keep_the_rate(limited: Limited) -> None:
    await limited.limit(dispatch_rate_messages=100)
    await publish(limited, deliver_after=0.01)
    while limited.node.broker.parts.counters.schedules.fired_messages < len(MESSAGES):
        limited.now_s += 1 / 64  # the schedule paces itself by this clock too
        await settle()

    await limited.client.subscribe(
        "t", "s", consumer_name="c", initial_position=InitialPosition.Earliest
    )

    await expect_100_per_second(limited, "t", "c")


@pytest.mark.parametrize("topic", ["t", "non-persistent://public/default/t"])
async def test_consumers_share_the_rate_of_the_topic(limited: Limited, topic: str) -> None:
    await limited.limit(dispatch_rate_messages=100)
    for name in "ab":
        await limited.client.subscribe(
            topic, "s", consumer_type=ConsumerType.KeyShared, consumer_name=name
        )

    await publish(limited, topic)

    await expect_100_per_second(limited, topic, "a, b")


async def test_a_reader_keeps_the_rate(limited: Limited) -> None:
    await limited.limit(subscription_dispatch_rate_messages=100)
    await publish(limited)
    reader = await limited.client.create_reader("t", MessageId.earliest)

    read = [(await reader.read_next(WAIT_S * 1000)).data for _ in range(100)]

    assert await reader.has_message_available()
    await expect_100_per_second(limited, "t", "reader consumer-1")
    while await reader.has_message_available():
        read.append((await reader.read_next(WAIT_S * 1000)).data)
    assert read == MESSAGES


async def test_a_puller_keeps_the_rate(limited: Limited) -> None:
    await limited.limit(dispatch_rate_messages=100)
    await limited.client.admin.topics.create("t")
    await limited.client.admin.subscriptions.create("t", "s")
    await publish(limited)
    puller = await limited.client.create_puller("t", "s")

    assert len(await puller.pull(1_000, WAIT_S * 1000)) == 100
    assert await puller.pull(1_000, 0) == []
    limited.now_s += 0.5
    assert len(await puller.pull(1_000, WAIT_S * 1000)) == 50


@pytest.mark.parametrize("cumulative", [False, True])
async def test_acknowledging_the_part_of_a_batch_that_came_leaves_the_rest(
    limited: Limited, cumulative: bool
) -> None:
    await limited.limit(dispatch_rate_messages=10, dispatch_rate_period_s="1h")
    consumer = await limited.client.subscribe("t", "s")
    await publish(limited)
    first = [await consumer.receive(WAIT_S * 1000) for _ in range(10)]
    assert "10 messages per 3,600 seconds" in await limited.blocked("t", "dispatch_rate")

    await (
        consumer.acknowledge_cumulative(first[-1])
        if cumulative
        else consumer.acknowledge_many(first)
    )
    await limited.limit(dispatch_rate_messages=-1)

    assert [(await consumer.receive(WAIT_S * 1000)).data for _ in range(190)] == MESSAGES[10:]


async def test_subscriptions_take_turns_at_the_rate_of_the_topic(limited: Limited) -> None:
    await limited.limit(dispatch_rate_messages=64)
    subscribers = [await Subscriber.open(limited.node, name) for name in "abc"]
    await (await Publisher.open(limited.node)).publish(*MESSAGES)

    for step in range(7):
        await eventually(lambda step=step: delivered(limited) == 64 + 8 * step)
        limited.now_s += 1 / 8

    assert [len(one.payloads) for one in subscribers] == [64 + 16, 16, 16]


async def test_a_message_above_the_byte_rate_is_delivered_and_paid_off(limited: Limited) -> None:
    await limited.limit(subscription_dispatch_rate_bytes=10_000)
    subscriber = await Subscriber.open(limited.node)

    await (await Publisher.open(limited.node)).publish(*[bytes(10_500)] * 3)

    assert "10,000 bytes per second" in await limited.blocked(TOPIC, "dispatch_rate")
    assert len(subscriber.payloads) == 1
    limited.now_s += 1
    await subscriber.receive(2)
    await settle()
    assert len(subscriber.payloads) == 2
