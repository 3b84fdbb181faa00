"""Clearing a backlog drops its delayed messages."""

import pytest

from broker.service.administration.messages.stored_messages import peek
from broker.service.administration.subscriptions.clearing import clearing_targets, skip_to
from broker.topic.subscriptions.progress_writer import ProgressWriter
from magnetar import InitialPosition
from tenants.policies import TopicPolicies
from tests.broker.cluster.catalog.site import TOPIC, both_kinds, site
from tests.broker.topic.replication import clusters as replicated
from tests.broker.topic.schedule.scheduled import (
    HOUR_MS,
    pass_time,
    place_of,
    schedule,
    takeover,
    until_stored,
)
from tests.broker.world import Publisher, Subscriber, world
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


class Dropping:
    async def resolve(self, _name):
        return TopicPolicies()


async def release(admin, topic=TOPIC):
    for message in (await admin.schedule.list(topic)).messages:
        await admin.schedule.move(topic, message.scheduled_id, 1)

    async def waiting():
        stats = await admin.topics.stats(topic)
        return stats.scheduled_messages + sum(x.scheduled_messages for x in stats.subscriptions)

    await eventually(waiting, 0)


async def texts(admin, name):
    return sorted(found.data.decode() for found in await admin.subscriptions.peek(TOPIC, name, 99))


@both_kinds
@pytest.mark.parametrize("drops", [False, True])
async def test_only_this_subscription_loses_only_what_waits(partitions, drops):
    async with site(partitions) as here:
        calls = here.admin.subscriptions
        if not drops:
            await here.admin.policies.set({"clear_backlog_drops_delayed": False}, topic=TOPIC)
        for name in ("s", "other", "rewound", "recreated"):
            await calls.create(TOPIC, name)
        old = await here.send(6, deliver_after=3_600)
        for name in ("s", "rewound", "recreated"):
            assert await calls.clear_backlog(TOPIC, name) == 6 * drops
        assert await calls.clear_backlog(TOPIC, "s") == 0
        await calls.seek(TOPIC, "s", InitialPosition.Latest)
        await calls.seek(TOPIC, "rewound", InitialPosition.Earliest)
        await calls.delete(TOPIC, "recreated")
        await calls.create(TOPIC, "recreated")
        new = await here.send(3, prefix="n", deliver_after=3_600)
        await here.admin.topics.unload(TOPIC)

        stats = await here.stats()
        assert (stats.backlog_messages, stats.scheduled_messages) == (0, 3 if drops else 9)
        await release(here.admin)
        assert await texts(here.admin, "s") == (new if drops else old + new)
        for name in ("other", "rewound", "recreated"):
            assert await texts(here.admin, name) == old + new


async def prepared(node):
    """Schedule three messages, choose the limits of a clearing, and schedule two more."""
    subscriber = await Subscriber.open(node, "s")
    publisher = await Publisher.open(node, "p")
    topic = await node.topic()
    soon_ms = node.clock.wall_ms() + HOUR_MS
    late_ms = soon_ms + HOUR_MS
    receipt = await schedule(publisher, (b"a", late_ms), (b"b", soon_ms), (b"c", late_ms))
    targets = await clearing_targets(topic, Dropping())
    await schedule(publisher, (b"soon", soon_ms), (b"late", late_ms))
    return topic, targets, place_of(receipt), subscriber


async def check_the_rest(node):
    topic = await node.topic()
    subscription = topic.subscription_named("s")
    assert (subscription.cleared_messages, topic.scheduled_for(subscription)) == (1, 1)
    await pass_time(node, HOUR_MS)
    await until_stored(node, 4)
    assert [found.data for found in await peek(subscription, topic, 9)] == [b"soon", b"late"]
    await topic.write_checkpoint()
    assert subscription.cleared is None


@pytest.mark.parametrize("stored", ["nothing", "checkpoint", "snapshot", "run"])
async def test_a_new_owner_continues_without_the_acknowledgements(stored, monkeypatch):
    async with world() as made:
        node = await made.broker()
        topic, targets, place, subscriber = await prepared(node)
        assert await skip_to(topic, topic.subscription_named("s"), targets) == 3
        monkeypatch.setattr(ProgressWriter, "write_soon", lambda _self: None)
        if stored == "run":
            topic.schedule.reduce()
            await eventually(lambda: topic.schedule.core.runs)
        await topic.schedule.cancel([place])
        await pass_time(node, HOUR_MS)
        assert await subscriber.receive(1) == [b"soon"]
        if stored == "checkpoint":
            await topic.write_checkpoint()
        elif stored == "snapshot":
            await topic.state.compact()

        node = await takeover(made, node, "b2")
        await (await node.topic()).write_checkpoint()
        monkeypatch.undo()
        await check_the_rest(await takeover(made, node, "b3"))


async def test_a_late_and_repeated_apply_step_drops_what_was_prepared():
    async with world() as made:
        node = await made.broker()
        topic, targets, place, _ = await prepared(node)
        await topic.schedule.cancel([place])
        await pass_time(node, HOUR_MS)
        await until_stored(node, 2)
        for _ in range(2):
            await skip_to(topic, topic.subscription_named("s"), targets)
        await check_the_rest(await takeover(made, node, "b2"))


async def test_a_peer_gets_the_acknowledgements_when_the_messages_are_due():
    async with replicated.clusters("east", "west") as (east, west):
        topic = replicated.TOPIC
        admin = east.client.admin
        producer = await east.client.create_producer(topic)
        await admin.subscriptions.create(topic, "s")
        await admin.subscriptions.replicate(topic, "s")
        await producer.send(b"old", deliver_after=3_600)
        await admin.subscriptions.clear_backlog(topic, "s")
        await producer.send(b"new", deliver_after=3_600)
        await release(admin, topic)
        await east.drained()
        await eventually(west.backlog, ["new"])
