"""Limits on age do not take messages from consumers that had no chance to get them."""

import pytest

from broker.topic.retention.expiry_timer import ExpiryTimer
from tests.broker.topic.replication.clusters import TOPIC, clusters
from tests.broker.topic.replication.traffic import subscribe
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("policy", ["message_ttl_ms", "backlog_quota_age_ms"])
async def test_under_an_age_limit_a_copy_counts_from_its_arrival(policy):
    async with clusters("east", "west", retention_minutes=-1, **{policy: 600_000}) as (east, west):
        await east.publish("first")
        await east.drained()
        await east.cut_off(west)
        await east.publish("late")
        stored_ms = (await east.topic()).log.append_time_ms
        await eventually(lambda: west.node.broker.clock.wall_ms() > stored_ms)

        await east.reconnect(west)
        await east.drained()

        assert (await west.topic()).log.append_time_ms > stored_ms


async def test_the_timer_leaves_a_replicated_subscription_to_its_consumer_elsewhere(monkeypatch):
    async with clusters("east", "west", message_ttl_ms=600_000, dead_letter_expired=True) as (
        east,
        west,
    ):
        consumer = await subscribe(east)
        await east.publish("held")
        await east.drained()
        await west.client.admin.subscriptions.create(TOPIC, "local")
        topic, expired = await west.topic(), []

        async def expire(expiry):
            expired.append(expiry)

        [local] = [one for one in topic.durable_subscriptions() if one.name == "local"]
        assert len([*topic.durable_subscriptions()]) == 2
        monkeypatch.setattr(type(local.backlog_expiry), "run_without_consumers", expire)

        await ExpiryTimer(topic, west.node.broker.clock)._run()

        assert set(expired) == {local.backlog_expiry}
        await consumer.close()
