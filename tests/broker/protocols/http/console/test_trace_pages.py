"""A trace says why a message has left each backlog, and lists say what they show."""

import asyncio
from contextlib import closing
from functools import partial

import pytest
from confluent_kafka import Consumer

from magnetar import InitialPosition
from magnetar.admin.inspection_values import SubscriptionTrace
from tests.broker.protocols.http.console.kafka_groups import commit, settings
from tests.broker.protocols.http.console.protocol_clients import on_channel
from tests.broker.protocols.http.console.world import World, namespace_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


async def ids_of(world: World, topic: str) -> list:
    pages = world.client.admin.messages.search(topic)
    return [one.message_id async for page in pages for one in page.messages]


async def rows_of(world: World, topic: str, name: str) -> list[SubscriptionTrace]:
    """Return one consumer's row in the trace of each message."""
    rows = []
    for message_id in await ids_of(world, topic):
        trace = await world.client.admin.messages.trace(topic, message_id)
        rows += [one for one in (*trace.subscriptions, *trace.others) if one.name == name]
    return rows


async def states_of(world: World, topic: str, name: str) -> list[str]:
    return [one.state for one in await rows_of(world, topic, name)]


async def test_only_an_acknowledgement_is_green(world: World, user) -> None:
    subscriptions, topic = world.client.admin.subscriptions, await world.topic()
    for name in ("skipping", "resetting", "expiring"):
        await subscriptions.create(topic, name)
    (sent,) = await world.publish(topic, "order")
    async with await world.client.subscribe(topic, "billing") as consumer:
        await consumer.acknowledge(await consumer.receive(30_000))
    await subscriptions.skip(topic, "skipping", 1)
    await subscriptions.seek(topic, "resetting", InitialPosition.Latest)
    await subscriptions.expire(topic, "expiring", 0)
    await subscriptions.create(topic, "later", InitialPosition.Latest)

    await user.sign_in(world, "root", "trace", topic=topic, id=sent)
    for row in ("skipping skipped", "resetting reset", "expiring expired", "later before start"):
        await user.sees(row)
    green = "return [...document.querySelectorAll('tbody .good')].map(one => one.textContent)"
    assert await user.browser.run(green) == ["acknowledged"]


async def test_a_queue_tells_what_it_has_and_what_became_of_the_rest(
    all_ports: World, user
) -> None:
    world = all_ports
    namespace = namespace_of(await world.topic())
    topic = f"{namespace}/jobs"

    def work(channel) -> None:
        channel.confirm_delivery()
        channel.queue_declare("jobs", durable=True, arguments={"x-max-length": 3})
        for body in (b"dropped", b"done", b"refused", b"purged"):
            channel.basic_publish("", "jobs", body)
        channel.basic_get("jobs", auto_ack=True)
        channel.basic_reject(channel.basic_get("jobs")[0].delivery_tag, requeue=False)
        channel.queue_purge("jobs")
        channel.basic_publish("", "jobs", b"fresh")

    await asyncio.to_thread(on_channel, world, namespace, work)
    expected = ["cleared", "acknowledged", "rejected", "cleared", "waiting"]
    await eventually(partial(states_of, world, topic, "jobs"), expected)
    await world.client.admin.topics.unload(topic)
    rows = await rows_of(world, topic, "jobs")
    assert [one.state for one in rows] == expected
    assert "length limit" in rows[0].reason
    assert "purged" in rows[3].reason

    await user.sign_in(world, "root", "queue", namespace=namespace, name="jobs")
    await user.follow("Messages", "//main")
    await user.sees("The queue has 1 ready and 0 unacknowledged.")
    listed = await user.browser.run("return document.querySelector('ol.messages').innerText")
    assert "fresh" in listed
    assert not any(body in listed for body in ("dropped", "done", "refused", "purged"))


async def test_a_group_tells_a_reset_from_a_commit(all_ports: World) -> None:
    world, admin = all_ports, all_ports.client.admin
    namespace = namespace_of(topic := await world.topic())
    states = partial(states_of, world, topic, "warehouse")

    async def commit_to(offset: int) -> None:
        with closing(Consumer(settings(world, topic, **{"group.id": "warehouse"}))) as consumer:
            await commit(consumer, offset)

    await world.publish(topic, *"abcd")
    await commit_to(1)
    await commit_to(2)
    await admin.groups.reset(
        await admin.groups.preview_reset("warehouse", "latest", namespace=namespace)
    )
    await world.publish(topic, "e")
    await commit_to(5)
    expected = ["unknown", "acknowledged", "reset", "reset", "acknowledged"]
    await eventually(states, expected)
    await admin.topics.unload(topic)
    assert await states() == expected

    await commit_to(3)  # the partition may only learn of the second commit
    await commit_to(5)
    await eventually(states, ["unknown", "acknowledged", "reset", "acknowledged", "acknowledged"])


async def test_a_list_counts_the_properties_that_it_leaves_out(world: World, user) -> None:
    topic = await world.topic()
    await world.publish(topic, "order", properties={f"p{at}": "x" for at in range(7)})

    await user.sign_in(world, "root", "messages", topic=topic)
    await user.sees("and 3 more")
    await user.follow("and 3 more")
    await user.sees("p6")


async def test_swapped_times_are_reported_without_milliseconds(world: World, user) -> None:
    await user.sign_in(world, "root", "search", topic=await world.topic(), since="1h", until="2h")
    await user.sees("search ends before it starts; swap the two times")
