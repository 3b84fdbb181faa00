"""The subscription changes that a replication link sends."""

from broker.topic.replication.cursor_changes import CursorChanges
from broker.topic.state.replication_records import SubscriptionShared
from tests.broker.topic.replication.clusters import clusters
from tests.broker.topic.replication.traffic import subscribe


async def test_a_subscription_that_returns_after_an_unlisted_deletion_is_sent():
    async with clusters("east", "west") as (east, _west):
        await (await subscribe(east)).close()
        replica = (await east.topic()).replication._replica
        changes, shared = CursorChanges(replica), replica.state.shared
        [(name, alive)] = shared.items()

        shared[name] = SubscriptionShared(name, deleted=True)
        assert not [*changes.take(0)]
        shared[name] = alive

        assert [update.name for update, _ in changes.take(0)] == [name]
