"""A snapshot may be taken in any turn, and may be discarded, without changing what a load finds."""

import asyncio

import pytest

from broker.api.requests import SubscriptionKind
from broker.topic.state.offset_records import TimeMarked
from broker.topic.state.offset_state import OffsetState
from magnetar.errors import ConnectionLoss
from tests.broker.world import world


def test_a_checkpoint_marks_the_highest_timestamp_after_a_discarded_snapshot():
    state = OffsetState()
    state.is_indexed = True
    state.latest_ms = 500

    assert [*state.snapshot(end_ordinal=3)] == [TimeMarked(3, 500)]
    assert state.mark(end_ordinal=3) == TimeMarked(3, 500)
    assert [*state.snapshot(end_ordinal=3)] == [TimeMarked(3, 500)]


async def test_a_partition_keeps_a_subscription_whose_record_could_not_be_deleted():
    async with world() as made:
        node = await made.broker()
        topic = await node.topic()

        async def delete_record():
            await topic.state.compact()
            raise ConnectionLoss("no response")

        topic.add_subscription("s", SubscriptionKind.SHARED, 0).delete_record = delete_record
        with pytest.raises(ConnectionLoss):
            await topic.delete_subscription("s")

        assert "s" in (await node.topic()).state.subscriptions


async def test_a_snapshot_does_not_undo_a_deletion_that_is_being_written():
    async with world() as made:
        node = await made.broker()
        topic = await node.topic()
        async with asyncio.TaskGroup() as tasks:

            async def delete_record():
                tasks.create_task(topic.state.compact())

            topic.add_subscription("s", SubscriptionKind.SHARED, 0).delete_record = delete_record
            await topic.delete_subscription("s")
        topic.abandon()

        assert "s" not in (await node.topic()).state.subscriptions
