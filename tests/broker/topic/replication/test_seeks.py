"""Seeks in replicated topics: by time, and while a link is down."""

import pytest

from magnetar import InitialPosition
from tests.broker.topic.replication.clusters import TOPIC, WAIT_MS, clusters
from tests.broker.topic.replication.traffic import consume, subscribe
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("seeker_first", [False, True])
async def test_a_late_seek_leaves_the_messages_that_its_cluster_did_not_have(seeker_first):
    async with clusters("east", "west", retention_minutes=-1) as (east, west):
        await (await subscribe(east)).close()
        await east.publish("a", "b")
        await consume(east, 2)
        await east.drained()
        await west.drained()
        await east.cut_off(west)
        await west.cut_off(east)
        await east.client.admin.subscriptions.seek(TOPIC, "s", InitialPosition.Earliest)
        await west.publish("x", "y", "z")
        await consume(west, 3, leave="y")

        first, second = (east, west) if seeker_first else (west, east)
        (await east.topic()).abandon()
        await first.reconnect(second)
        await first.drained()
        assert await second.backlog() == ["a", "b", "y"]
        await second.reconnect(first)
        await second.drained()
        await first.drained()

        assert await east.backlog() == await west.backlog() == ["a", "b", "y"]


async def test_a_late_seek_does_not_turn_a_dropped_backlog_into_acknowledgements():
    async with clusters("east", "west", retention_minutes=-1) as (east, west):
        await (await subscribe(east)).close()
        await east.publish("a")
        await east.drained()
        await west.drained()
        await east.cut_off(west)
        await west.cut_off(east)
        await east.client.admin.subscriptions.seek(TOPIC, "s", InitialPosition.Earliest)
        await west.publish("x")
        (await west.topic()).state.subscriptions["s"].drop_below(2)

        await east.reconnect(west)
        await east.drained()
        await west.reconnect(east)
        await west.drained()

        assert await east.backlog() == ["a", "x"]


async def test_a_seek_stays_although_the_peer_has_deleted_its_messages():
    async with clusters("east", "west", retention_minutes=-1) as (east, west):
        await (await subscribe(east)).close()
        await east.publish("a")
        await consume(east, 1)
        await east.drained()
        topic = await west.topic()
        await topic.log.managed.roll()
        await east.publish("b")
        await consume(east, 1)
        await east.drained()
        await topic.write_checkpoint()
        await topic.retention._trim(topic.log.managed.record.ledgers[0])

        await east.client.admin.subscriptions.seek(TOPIC, "s", InitialPosition.Earliest)
        await east.drained()
        await west.drained()

        assert (await east.backlog(), await west.backlog()) == (["a", "b"], ["b"])


async def test_a_time_selects_the_same_messages_in_a_cluster_that_got_them_later():
    async with clusters("east", "west", retention_minutes=-1) as (east, west):
        await east.publish("first")
        await east.drained()
        await east.cut_off(west)
        await east.publish("old")
        topic = await east.topic()
        checkpoint_ms = topic.log.append_time_ms + 1
        await eventually(lambda: east.node.broker.clock.wall_ms() >= checkpoint_ms)
        await east.publish("new")
        await east.reconnect(west)
        await east.drained()

        for cluster in (east, west):
            async with await cluster.client.create_reader(TOPIC, InitialPosition.Latest) as reader:
                await reader.seek(checkpoint_ms)
                assert (await reader.read_next(WAIT_MS)).data == b"new"
