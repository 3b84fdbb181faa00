"""Unused topics are loaded for maintenance only when some is due."""

from dataclasses import replace

import pytest

from broker.cluster.ownership.ownership import preferred
from broker.topic.deadlines import RETRY_MS
from broker.topic.retention.offloader import Offloader
from magnetar.errors import ConnectionFailed, ConnectionLoss, NotFound
from magnetar.ids import LedgerId
from magnetar.topic import TopicName
from metadata.topics import LedgerInfo, TopicRecord
from tenants.administration import TenantAdministration
from tenants.policies import TopicPolicies
from tests.broker.prepared_topics import FAST, prepared
from tests.broker.world import TOPIC, Node, Publisher, Subscriber, World, position_of, world
from tests.support.waiting import eventually


async def consumed_and_unloaded(made: World, policies: TopicPolicies) -> Node:
    """A topic whose only message is acknowledged and kept, and that is unloaded."""
    node = await prepared(made, policies)
    subscriber = await Subscriber.open(node)
    await (await Publisher.open(node)).publish(b"x")
    await subscriber.receive(1)
    await subscriber.acknowledge(position_of(subscriber.deliveries[0]))
    await unloaded(node)
    return node


async def unloaded(node: Node) -> None:
    topic = await node.topic()
    for session in list(topic.publishing.producers.values()):
        session.close()
    for subscription in topic.subscriptions():
        for consumer in list(subscription.consumers):
            consumer.close()
    await node.broker.parts.maintenance.maintain(topic)
    assert node.broker.registry.all() == []


async def ledgers_kept(made: World) -> int:
    return len((await made.ground.topics.get(TOPIC))[0].ledgers)


async def visited(node: Node) -> int:
    """How many topics one round loaded; their maintenance is done."""
    before = node.broker.parts.topic_scanner.visits
    await node.broker.parts.topic_scanner.scan()
    for topic in node.broker.registry.all():
        await topic.maintain()
        await topic.maintain()
    return node.broker.parts.topic_scanner.visits - before


async def test_retention_goes_on_for_a_topic_that_nobody_uses() -> None:
    async with world() as made:
        node = await consumed_and_unloaded(made, TopicPolicies(retention_minutes=10))
        assert await visited(node) == 0
        assert await ledgers_kept(made) == 1

        node.clock.wall_offset_ms = 11 * 60_000

        assert await visited(node) == 1
        assert await ledgers_kept(made) == 0


async def test_a_time_to_live_goes_on_too() -> None:
    async with world() as made:
        node = await prepared(made, TopicPolicies(message_ttl_ms=60_000))
        await Subscriber.open(node, permits=0)
        await (await Publisher.open(node)).publish(b"x")
        await unloaded(node)
        assert await visited(node) == 0
        node.clock.wall_offset_ms = 61_000

        assert await visited(node) == 1

        assert await ledgers_kept(made) == 0


async def test_a_topic_for_which_nothing_can_be_done_is_not_visited() -> None:
    async with world() as made:
        node = await prepared(made, TopicPolicies())
        await Subscriber.open(node, permits=0)
        await (await Publisher.open(node)).publish(b"not consumed")
        await unloaded(node)

        assert await visited(node) == 0
        node.clock.wall_offset_ms = 1_000 * 3_600_000
        assert await visited(node) == 0


async def test_a_topic_without_a_deadline_is_visited_once() -> None:
    async with world() as made:
        node = await consumed_and_unloaded(made, TopicPolicies(retention_minutes=10))
        record, version = await made.ground.topics.get(TOPIC)
        older = replace(record, unloaded=replace(record.unloaded, deadline=None))
        await made.ground.topics.update(older, version)

        assert await visited(node) == 1
        await unloaded(node)
        assert await visited(node) == 0


async def test_work_that_a_visit_cannot_do_is_retried_after_a_pause(monkeypatch) -> None:
    monkeypatch.setattr(Offloader, "deadlines_ms", lambda _: [1])
    async with world() as made:
        node = await consumed_and_unloaded(made, TopicPolicies(retention_minutes=-1))
        assert await visited(node) == 0
        node.clock.wall_offset_ms = RETRY_MS
        assert await visited(node) == 1


@pytest.mark.parametrize(
    ("policies", "due_minutes"),
    [
        ({"retention_minutes": 2}, 2),
        ({"retention_minutes": 2, "retention_bytes": 1 << 20}, 2),
        ({"message_ttl_ms": 180_000}, 3),
        ({"backlog_quota_age_ms": 240_000, "backlog_quota_policy": "evict_oldest"}, 4),
    ],
)
async def test_a_topic_is_visited_at_its_deadline_and_not_before(policies, due_minutes) -> None:
    async with world() as made:
        node = await prepared(made, TopicPolicies().overlay(policies))
        if "retention_minutes" not in policies:
            await Subscriber.open(node, permits=0)
        await (await Publisher.open(node)).publish(b"x")
        await unloaded(node)
        if await visited(node):  # unloading has closed the ledger
            await unloaded(node)

        node.clock.wall_offset_ms = due_minutes * 60_000 - 30_000
        assert await visited(node) == 0
        node.clock.wall_offset_ms += 30_001
        assert await visited(node) == 1
        await unloaded(node)
        assert await ledgers_kept(made) == 0
        assert await visited(node) == 0


async def test_topics_of_a_dead_broker_are_maintained() -> None:
    async with world() as made:
        node = await prepared(made, TopicPolicies(retention_minutes=-1))
        await (await Publisher.open(node)).publish(b"x")
        await made.kill(node)
        other = await made.broker("b2", policies=TopicPolicies(retention_minutes=-1), limits=FAST)

        assert await visited(other) == 1

        (info,) = (await made.ground.topics.get(TOPIC))[0].ledgers
        assert info.entries == 1 and info.closed_ms
        await unloaded(other)
        assert await visited(other) == 0


async def test_loaded_topics_and_those_of_living_brokers_are_left_alone() -> None:
    async with world() as made:
        node = await prepared(made, TopicPolicies())
        other = await made.broker("b2", limits=FAST)
        await (await Publisher.open(node)).publish(b"x")

        assert await visited(node) == await visited(other) == 0


async def test_an_interrupted_deletion_is_finished_without_a_request() -> None:
    async with world() as made:
        node = await prepared(made, TopicPolicies())
        await (await Publisher.open(node)).publish(b"x")
        record, version = await made.ground.topics.get(TOPIC)
        await made.ground.topics.update(replace(record, deleting=True), version)
        await made.kill(node)
        other = await made.broker("b2", limits=FAST)

        await visited(other)

        with pytest.raises(NotFound):
            await made.ground.topics.get(TOPIC)


async def test_each_topic_is_one_brokers_to_maintain() -> None:
    async with world() as made:
        node = await prepared(made, TopicPolicies())
        other = await made.broker("b2", limits=FAST)
        names = [f"persistent://public/default/t{number}" for number in range(20)]
        for name in names:
            await made.ground.topics.create(
                TopicRecord(name, ledgers=(LedgerInfo(LedgerId(1), 1, 1, 0, 1, 1),))
            )

        mine = {str(name) async for name in node.broker.parts.topic_scanner._mine()}
        others = {str(name) async for name in other.broker.parts.topic_scanner._mine()}

        assert mine | others == set(names)
        assert not mine & others and mine and others


async def test_ledgers_whose_deletion_is_confirmed_are_forgotten_when_the_topic_is_unloaded() -> (
    None
):
    async with world() as made:
        node = await consumed_and_unloaded(made, TopicPolicies(roll_consumed_idle_ms=1_000))
        node.clock.wall_offset_ms = 15_000
        await visited(node)
        assert (await made.ground.topics.get(TOPIC))[0].doomed_ledgers

        await unloaded(node)

        assert (await made.ground.topics.get(TOPIC))[0].doomed_ledgers == ()
        assert await visited(node) == 0


async def test_policies_of_the_topic_itself_count() -> None:
    async with world() as made:
        node = await prepared(made, TopicPolicies(retention_minutes=-1))
        await (await Publisher.open(node)).publish(b"x")
        await unloaded(node)
        assert await visited(node) == 0

        await TenantAdministration(node.session).change_topic_policies(
            TopicName.parse(TOPIC), {"retention_minutes": 1}
        )
        node.clock.wall_offset_ms = 61_000
        kept = node.resolver._cache._cache
        await eventually(
            lambda: f"topic {TOPIC}" not in kept or kept[f"topic {TOPIC}"].value is None
        )

        assert await visited(node) == 1
        assert await ledgers_kept(made) == 0


async def at_another_than_preferred(made: World, policies: TopicPolicies) -> tuple[Node, Node]:
    """Two brokers; the first serves the topic, which the second would be asked to serve."""
    nodes = [await prepared(made, policies), await made.broker("b2", policies, limits=FAST)]
    chosen = preferred(TOPIC, nodes[0].broker.directory.all())
    assert chosen is not None
    nodes.sort(key=lambda node: node.broker.settings.broker_id == chosen.broker_id)
    return nodes[0], nodes[1]


async def test_a_topic_that_failed_is_maintained_by_the_broker_its_record_names() -> None:
    async with world() as made:
        node, other = await at_another_than_preferred(made, TopicPolicies(message_ttl_ms=60_000))
        await Subscriber.open(node, permits=0)
        await (await Publisher.open(node)).publish(b"x")
        topic = await node.topic()
        topic.fail(ConnectionFailed("some bookies are silent"))
        node.clock.wall_offset_ms = 61_000

        assert await visited(other) == 0
        assert await visited(node) == 1

        assert await ledgers_kept(made) == 0
        await unloaded(node)
        assert await visited(node) == 0


async def test_a_deletion_that_failed_is_finished_by_the_broker_that_began_it() -> None:
    async with world() as made:
        node, other = await at_another_than_preferred(made, TopicPolicies())
        await (await Publisher.open(node)).publish(b"x")
        ledgers = node.broker.ledgers
        delete = ledgers.delete

        async def silent(_ledger_id: LedgerId) -> None:
            raise ConnectionLoss("the metadata do not answer")

        ledgers.delete = silent  # type: ignore[method-assign]
        with pytest.raises(ConnectionLoss):
            await node.broker.lifecycle.delete(TOPIC, force=True)
        ledgers.delete = delete  # type: ignore[method-assign]

        await visited(other)
        assert (await made.ground.topics.get(TOPIC))[0].deleting
        await visited(node)

        with pytest.raises(NotFound):
            await made.ground.topics.get(TOPIC)
