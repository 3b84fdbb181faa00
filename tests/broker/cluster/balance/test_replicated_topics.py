"""A replicated topic has work without any client, so it moves like a topic in use."""

from dataclasses import replace

import pytest

from broker.settings import BalanceLimits
from tests.broker.cluster.balance.acquainted import acquainted
from tests.broker.topic.replication import clusters as replication
from tests.broker.topic.replication.clusters import TOPIC, clusters
from tests.support.waiting import eventually

LIMITS = replace(replication.LIMITS, balance=BalanceLimits(interval_s=0.02))


@pytest.mark.extended
@pytest.mark.parametrize("cause", ["policy", "drain", "stop"])
async def test_the_copy_at_another_site_is_handed_over(
    cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replication, "LIMITS", LIMITS)
    async with clusters("east", "west") as (east, west):
        await east.publish("a")
        await east.drained()
        copy = await west.topic()

        async def has_left() -> bool:
            return copy.closed

        async with west.machine.broker("b2", limits=LIMITS) as new:
            await acquainted(west.node, new)
            await east.client.admin.clusters.update("west", f"magnetar://{new.address}")

            if cause == "policy":
                await west.set(primary_brokers="b2")
            elif cause == "drain":
                await west.client.admin.brokers.drain("b1")
            else:
                await west.node.stop()

            await eventually(has_left)
            assert copy.successor is not None
            await east.publish("b")
            await east.drained()
            assert new.broker is not None
            assert (await new.broker.existing_topic(TOPIC)).log.end_ordinal == 2


async def test_copies_count_as_load() -> None:
    async with clusters("east", "west") as (east, west):
        await east.publish("a")
        await east.drained()

        assert (await west.client.admin.brokers.load("b1")).load > 0
        assert sum(one.messages for one in (await east.topic()).traffic_counters()) == 2
