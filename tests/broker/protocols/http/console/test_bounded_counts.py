"""In a browser: a count that is not exact says so, and a warning gives its own subject's figure."""

import asyncio
from contextlib import closing

import pytest
from confluent_kafka import Consumer, TopicPartition

from broker.protocols.http.console.page import url
from magnetar import ConsumerType
from tests.broker.protocols.http.console.kafka_groups import orders, settings
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import WAIT_MS, World, namespace_of, tenant_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


async def test_the_counts_of_a_subscription_with_a_filter_are_upper_bounds(
    world: World, user: User
) -> None:
    topic = await world.topic()
    async with await world.client.subscribe(topic, "eu", filter="region = 'eu'") as consumer:
        await world.publish(topic, *"abcdefghijklmnop")
        await world.publish(topic, *"qrst", properties={"region": "eu"})
        for _ in range(4):
            await consumer.acknowledge(await consumer.receive(WAIT_MS))
    await user.sign_in(world, tenant_of(topic), "subscription", topic=topic, subscription="eu")

    await user.enter("Time or age", "1h")
    await user.press("Reset")
    await user.sees("consumers get up to 20 messages again", "//dialog")
    await user.press("Reset", "//dialog")
    await user.sees("consumers get up to 20 messages again", '//*[@role="status"]')
    await user.sees("up to 20", '//*[@id="summary"]')
    await user.browser.open(world.consoles[0] + url("topics"))
    await user.sees("up to 40", "//td")  # with the subscription `billing`
    for page, query in (("subscriptions", {}), ("topic", {"topic": topic})):
        await user.browser.open(world.consoles[0] + url(page, **query))
        await user.sees("up to 20", "//td")

    await user.sees("up to 40", "//dd")
    await user.follow("eu")
    await user.press("Clear backlog")
    await user.sees("Up to 20 messages will never be delivered", "//dialog")
    await user.press("Clear backlog", "//dialog")
    await user.sees("This discarded up to 20 messages", '//*[@role="status"]')


async def test_the_warning_about_a_broadcast_member_gives_its_own_backlog(
    world: World, user: User
) -> None:
    topic = await world.topic()

    def member(name: str):
        return world.client.subscribe(
            topic, "all", consumer_type=ConsumerType.Broadcast, consumer_name=name
        )

    async with await member("slow"):
        async with await member("away") as away:
            await world.publish(topic, *"abcdefghij")
            for _ in range(4):
                await away.acknowledge(await away.receive(WAIT_MS))
        await user.sign_in(world, tenant_of(topic), "subscription", topic=topic, subscription="all")

        await user.sees("has no consumer for its member 'away'")
        await user.sees("member's backlog is 6 messages")


async def test_a_group_that_is_stuck_before_its_first_commit_has_a_lag(
    all_ports: World, user: User
) -> None:
    topic = await orders(all_ports)
    options = {"group_id": "billing", "auto_offset_reset": "earliest", "enable_auto_commit": False}
    with closing(Consumer(settings(all_ports, topic, **options))) as consumer:
        consumer.subscribe(["orders"])
        assert len(await asyncio.to_thread(consumer.consume, 20, 60)) == 20
        finished = [TopicPartition("orders", 1, 10)]
        await asyncio.to_thread(lambda: consumer.commit(offsets=finished, asynchronous=False))

        async def is_counted() -> bool:
            return [x.lag for x in (await all_ports.client.admin.groups.list()).groups] == [10]

        await eventually(is_counted)
        await user.sign_in(all_ports, tenant_of(topic), "groups", namespace=namespace_of(topic))
        await user.sees("up to 10", "//td")
        await user.follow("billing")
        await user.sees("up to 10", '//*[@id="summary"]')
