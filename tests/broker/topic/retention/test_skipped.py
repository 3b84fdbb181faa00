"""The unread messages before a topic's first subscription stay for a time, outside the quota."""

import pytest

from broker.topic.rates.tenant_quota import TenantQuota
from broker.topic.retention.holds import SKIPPED
from magnetar import Client, InitialPosition
from tests.support.cluster import InProcessCluster

pytestmark = pytest.mark.extended

TOPIC = "persistent://public/default/orders"
MINUTE_MS = 60_000
LATEST = InitialPosition.Latest


@pytest.fixture
async def node():
    async with InProcessCluster() as host, host.broker("b1") as running:
        yield running


@pytest.fixture
async def sdk(node):
    async with Client(f"magnetar://{node.address}") as client:
        yield client


@pytest.fixture
def advance(node, monkeypatch):
    def by(minutes):
        earlier = type(node.broker.clock).wall_ms
        monkeypatch.setattr(
            type(node.broker.clock), "wall_ms", lambda clock: earlier(clock) + minutes * MINUTE_MS
        )

    return by


async def publish(sdk, count, topic=TOPIC):
    async with sdk.create_producer(topic) as producer:
        for _ in range(count):
            await producer.send(b"x" * 1_000)


async def left_by_retention(node, sdk):
    await sdk.admin.topics.stats(TOPIC)
    topic = node.broker.registry.get(TOPIC)
    await topic.log.managed.roll()
    await topic.maintain()
    return (await sdk.admin.topics.stats(TOPIC)).messages


async def test_they_stay_for_an_hour_at_any_owner_and_outside_the_quota(node, sdk, advance):
    await publish(sdk, 5)
    await sdk.admin.subscriptions.create(TOPIC, "first", LATEST)
    quota = {"backlog_quota_bytes": 3_000, "backlog_quota_policy": "producer_reject"}
    await sdk.admin.policies.set(quota, topic=TOPIC)
    await sdk.admin.topics.unload(TOPIC)
    assert await left_by_retention(node, sdk) == 5
    await node.broker.registry.get(TOPIC).state.compact()
    await sdk.admin.topics.unload(TOPIC)
    await publish(sdk, 1)

    advance(58)
    assert await left_by_retention(node, sdk) == 6
    advance(3)
    assert await left_by_retention(node, sdk) == 1


@pytest.mark.parametrize("partitions", [0, 2])
@pytest.mark.parametrize("way", ["subscribe", "create_puller"])
async def test_a_seek_gets_them_back(sdk, partitions, way):
    await sdk.admin.topics.create(TOPIC, partitions=partitions)
    await publish(sdk, 3, TOPIC + "-partition-1" * bool(partitions))

    await (await getattr(sdk, way)(TOPIC, "first", initial_position=LATEST)).close()

    await sdk.admin.subscriptions.seek(TOPIC, "first", InitialPosition.Earliest)
    assert (await sdk.admin.subscriptions.stats(TOPIC, "first")).backlog_messages == 3


async def test_subscriptions_that_come_and_go_keep_nothing_for_ever(node, sdk, advance):
    left = []
    for _ in range(4):
        await publish(sdk, 1)
        await sdk.admin.subscriptions.create(TOPIC, "passing", LATEST)
        left.append(await left_by_retention(node, sdk))
        await sdk.admin.subscriptions.delete(TOPIC, "passing")
        advance(40)
    assert left == [1, 2, 2, 2]


async def test_nothing_is_kept_if_nothing_stored_is_skipped(node, sdk):
    await publish(sdk, 2)
    await sdk.admin.topics.truncate(TOPIC)
    await publish(sdk, 2)
    await sdk.admin.topics.unload(TOPIC)

    await sdk.admin.subscriptions.create(TOPIC, "first", InitialPosition.Earliest)

    assert not node.broker.registry.get(TOPIC).holds.of_kind(SKIPPED)


@pytest.mark.parametrize("cause", ["retention", "full tenant"])
async def test_the_hour_ends_early(node, sdk, advance, monkeypatch, caplog, cause):
    await publish(sdk, 2)
    await sdk.admin.subscriptions.create(TOPIC, "first", LATEST)
    if cause == "retention":
        await sdk.admin.policies.set({"retention_minutes": 1}, topic=TOPIC)
        await sdk.admin.topics.unload(TOPIC)
        advance(2)
    else:
        monkeypatch.setattr(TenantQuota, "is_full", True)

    assert await left_by_retention(node, sdk) == 0
    assert ("2 skipped message(s) are no longer kept" in caplog.text) == (cause == "full tenant")


@pytest.mark.parametrize("minutes", [10, 120])
async def test_a_deleted_subscription_does_not_take_the_hour(node, sdk, advance, minutes):
    await publish(sdk, 5)
    await sdk.admin.subscriptions.create(TOPIC, "passing", LATEST)
    await sdk.admin.subscriptions.delete(TOPIC, "passing")
    advance(minutes)

    await (await sdk.subscribe(TOPIC, "first", initial_position=LATEST)).close()

    assert await left_by_retention(node, sdk) == 5


async def test_a_daily_subscription_keeps_nothing_for_ever(node, sdk, advance):
    left = []
    for _ in range(4):
        await publish(sdk, 1)
        await sdk.admin.subscriptions.create(TOPIC, "passing", LATEST)
        left.append(await left_by_retention(node, sdk))
        await sdk.admin.subscriptions.delete(TOPIC, "passing")
        advance(24 * 60)
    assert left == [1, 2, 2, 2]
