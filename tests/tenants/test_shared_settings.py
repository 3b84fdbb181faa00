"""Clusters that change their settings independently converge on the same ones."""

from random import Random

import pytest

from magnetar.errors import InvalidArgument, InvalidFrame
from tenants.shared_settings import Stamped
from tests.tenants.clusters import clusters

__all__ = ["clusters"]


async def test_a_change_wins_over_what_it_has_seen_and_keeps_other_changes(clusters):
    behind, _, ahead = clusters
    await ahead.set(message_ttl_ms=1, subscribe_rate=1)
    await ahead.exchange(behind)
    await behind.set(message_ttl_ms=None)
    await ahead.set(subscribe_rate=2)
    await ahead.exchange(behind)
    assert await ahead.policies() == await behind.policies() == {"subscribe_rate": 2}


async def test_random_changes_and_exchanges_converge(clusters):
    random, (first, second, third) = Random(1), clusters
    for _ in range(10):
        for _ in range(5):
            name = random.choice(["message_ttl_ms", "subscribe_rate", "retention_bytes"])
            await random.choice(clusters).set(**{name: random.choice([None, 1, 2, 3])})
            await random.choice(clusters).exchange(random.choice(clusters))
        for other in (second, third, second):
            await first.exchange(other)
        assert await first.policies() == await second.policies() == await third.policies()


@pytest.mark.parametrize(
    "key, value",
    [("policy message_ttl_ms", "-5"), ("policy message_ttl_ms", "{"), ("grant x", "7")],
)
async def test_what_this_cluster_could_not_read_is_not_stored(clusters, key, value):
    with pytest.raises((InvalidArgument, InvalidFrame)):
        await clusters[0].merge([Stamped(5, "other", key, value)])
    assert await clusters[0].merge() == []


async def test_policies_that_were_never_shared_yield_to_the_cluster_that_starts_sharing(clusters):
    _, starting, joining = clusters
    await joining.set(message_ttl_ms=1_000, retention_minutes=5)
    await starting.set(message_ttl_ms=9_000)

    await starting.exchange(joining)

    for one in (starting, joining):
        assert await one.policies() == {"message_ttl_ms": 9_000, "retention_minutes": 5}
