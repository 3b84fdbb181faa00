"""The limits of a whole tenant, on two brokers."""

import asyncio
from collections.abc import AsyncIterator

import aiohttp
import pytest
from typer.testing import CliRunner

from broker.service.monitoring import tenant_usage
from broker.service.monitoring.tenant_usage import share_of
from broker.topic.rates.tenant_quota import TenantQuota
from magnetar import InitialPosition
from magnetar.admin.values import TenantLimits, TenantUsage
from magnetar.cli.app import app
from magnetar.errors import BacklogQuotaExceeded, InvalidArgument, ResourceNotFound
from metadata.tenant_usage import BrokerUsage
from tests.broker.service.gateway.world import Pair, pair, refused
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

KB = bytes(1_000)


@pytest.fixture
async def two(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Pair]:
    monkeypatch.setattr(tenant_usage, "INTERVAL_S", 0.05)
    monkeypatch.setattr(tenant_usage, "STORAGE_WINDOW_S", 0.2)
    async with pair() as made:
        await made.admin.tenants.create("shop")
        for namespace in ("shop/a", "shop/b"):
            await made.admin.namespaces.create(namespace)
        yield made


def quotas(two: Pair) -> list[TenantQuota]:
    return [one.node.broker.parts._tenant_quotas.get("shop") for one in (two.near, two.far)]


async def limit(two: Pair, **changes: int) -> None:
    limits = await two.admin.tenants.set_limits("shop", changes)
    brokers = [one.node.broker for one in (two.near, two.far)]
    await eventually(lambda: all(one.tenant_limits.of("shop") == limits for one in brokers))


async def topic_at(two: Pair, side: str, namespace: str = "shop/a") -> str:
    """Return a new topic with the subscription `s`, which the given broker owns."""
    for number in range(100):
        name = f"persistent://{namespace}/{side}-{number}"
        await (await two.client.subscribe(name, "s")).close()
        if getattr(two, side).node.broker.registry.get(name):
            return name
        await two.admin.topics.delete(name, force=True)
    raise AssertionError("one broker got all topics")


async def test_limits_are_set_read_and_removed(two):
    tenants = two.admin.tenants
    assert await tenants.usage("shop") == TenantUsage()

    await tenants.set_limits("shop", {"max_topics": 5, "publish_rate_bytes": 7})
    await tenants.set_limits("shop", {"max_topics": None})

    assert await tenants.get_limits("shop") == TenantLimits(publish_rate_bytes=7)
    await eventually(
        lambda: tenants.usage("shop"), TenantUsage(publish_rate_bytes=0, storage_bytes=0)
    )
    for changes in ({"topics": 1}, {"max_topics": -1}, {"max_topics": "1"}):
        with pytest.raises(InvalidArgument):
            await tenants.set_limits("shop", changes)
    with pytest.raises(ResourceNotFound):
        await tenants.usage("bank")


async def test_limits_over_rest_and_on_the_command_line(two):
    async def magnetar(*words: str) -> str:
        command = ["admin", "tenants", *words, "--url", f"magnetar://{two.near.node.address}"]
        result = await asyncio.to_thread(CliRunner().invoke, app, command)
        return " ".join(result.stdout.split())

    url = f"http://{two.far.node.admin_address}/admin/v2/tenants/shop"
    await two.admin.topics.create("shop/a/t", 3)
    shown = await magnetar("set-limits", "shop", "max_topics=1_000", "max_users=2")
    assert "max_storage_bytes none max_topics 1000" in shown
    async with aiohttp.ClientSession() as http:
        changes = {"maxUsers": 0, "maxConnections": 9}, {"maxUser": 1}, {"maxUsers": -1}
        statuses = [(await http.post(f"{url}/limits", json=one)).status for one in changes]
        limits = await (await http.get(f"{url}/limits")).json()
        usage = await (await http.get(f"{url}/usage")).json()

    assert statuses[0] == 204 and all(400 <= one < 500 for one in statuses[1:])
    assert {k: v for k, v in limits.items() if v} == {"maxTopics": 1_000, "maxConnections": 9}
    assert usage["topics"] == 3
    assert "max_topics 1000 3 max_connections 9" in await magnetar("limits", "shop")


async def test_topics_partitions_and_queues_of_all_namespaces_count(two):
    await limit(two, max_topics=5)
    await two.admin.topics.create("shop/a/parts", 2)
    await two.admin.queues.create("jobs", namespace="shop/b")  # also creates an internal topic
    await two.client.create_producer("shop/b/automatic")
    await two.client.create_producer("non-persistent://shop/b/memory")
    await eventually(
        lambda: all(x.node.broker.tenant_usage.memory_topics("shop") for x in (two.near, two.far))
    )

    for attempt in (
        lambda: two.admin.topics.create("shop/a/more"),
        lambda: two.admin.topics.create("shop/a/__consumer_offsets", 20),
        lambda: two.admin.topics.grow("shop/a/parts", 3),
        lambda: two.admin.queues.create("more", namespace="shop/a"),
        lambda: two.client.create_producer("shop/a/more"),
        lambda: two.client.create_producer("non-persistent://shop/a/more"),
    ):
        with pytest.raises(InvalidArgument, match=r"tenant shop .* 5 of 5 \(limit max_topics\)"):
            await attempt()

    assert (await two.admin.tenants.usage("shop")).topics == 5
    (finding,) = (one for one in await two.admin.diagnose() if one.code == "tenant_limit")
    assert finding.command == "magnetar admin tenants set-limits shop max_topics=10"
    await two.admin.topics.create("of-another-tenant")
    await two.admin.topics.delete("shop/a/parts")
    await two.admin.topics.create("shop/a/more")
    await two.admin.topics.create("shop/a/__consumer_offsets")
    assert (await two.admin.tenants.usage("shop")).topics == 5


async def test_storage_counts_unloaded_topics_and_consuming_frees_it(two):
    near, far = await topic_at(two, "near"), await topic_at(two, "far", "shop/b")
    async with await two.client.create_producer(near) as filling:
        for _ in range(10):
            await filling.send(KB)
    await two.admin.topics.unload(near)
    producer = await two.client.create_producer(far)

    await limit(two, max_storage_bytes=10_000)
    await eventually(lambda: all(one.is_full for one in quotas(two)))

    with pytest.raises(BacklogQuotaExceeded, match=r"tenant shop .*\(limit max_storage_bytes\)"):
        await producer.send(KB)
    await refused(two.near.publish(KB, topic=far), "RESOURCE_EXHAUSTED", "max_storage_bytes")
    await two.near.publish(KB)
    assert 10_000 < (await two.admin.tenants.usage("shop")).storage_bytes < 13_000
    assert "tenant_limit" in [one.code for one in await two.admin.diagnose(far)]
    await two.near.settle(await two.near.receive_all(10, topic=near), topic=near)
    for one in (two.near, two.far):
        if (topic := one.node.broker.registry.get(near)) is not None:
            await topic.maintain()
    await eventually(lambda: not any(one.is_full for one in quotas(two)))
    await two.near.publish(KB, topic=far)


async def test_a_broker_stops_at_the_storage_limit_and_frees_its_open_ledger(two):
    name = await topic_at(two, "near")
    await limit(two, max_storage_bytes=5_000)
    producer, stored = await two.client.create_producer(name), 0

    with pytest.raises(BacklogQuotaExceeded):
        for _ in range(20):
            await producer.send(KB)
            stored += 1

    assert stored == 5
    await two.near.settle(await two.near.receive_all(5, topic=name), topic=name)
    await two.near.node.broker.registry.get(name).maintain()
    await eventually(lambda: not quotas(two)[0].is_full)


async def test_topics_share_the_publish_rate_and_a_busy_broker_gets_nearly_all(two):
    names = [await topic_at(two, "near", namespace) for namespace in ("shop/a", "shop/b")]
    await topic_at(two, "far")
    first, second = [await two.client.create_producer(name) for name in names]
    await limit(two, publish_rate_bytes=100)

    large = first.send(100 * KB)
    await eventually(lambda: quotas(two)[0].publish.taken[0])
    small = second.send(b"")
    throttle = two.near.node.broker.registry.get(names[1]).publishing.throttle
    await eventually(lambda: throttle.waiting)
    await eventually(lambda: [x.publish.buckets[1].per_s for x in quotas(two)] == [97.5, 2.5])

    await two.near.publish(KB)
    (found,) = (x for x in await two.admin.diagnose() if x.code in ("rate_limited", "tenant_limit"))
    assert found.command == "magnetar admin tenants set-limits shop publish_rate_bytes=200"
    assert (found.subject.kind, found.subject.name) == ("tenant", "shop")
    assert throttle.waiting
    await limit(two, publish_rate_bytes=0)
    await asyncio.gather(large, small)


async def test_subscriptions_and_fetches_share_the_dispatch_rate(two):
    names = [await topic_at(two, "near", namespace) for namespace in ("shop/a", "shop/b")]
    for name in names:
        await two.near.publish(100 * KB, topic=name)
    reader = await two.client.create_reader(names[1], InitialPosition.Latest)
    await limit(two, dispatch_rate_bytes=100)

    await two.near.receive_all(1, topic=names[0])
    await two.near.publish(KB, topic=names[1])
    consumer = await two.client.subscribe(names[1], "s")

    topic = two.near.node.broker.registry.get(names[1])
    await eventually(lambda: all(one.view.throttled_by for one in topic.subscriptions()))
    assert topic.open_fetcher().throttle_s() > 0
    await limit(two, dispatch_rate_bytes=0)
    assert (await consumer.receive(30_000)).data == 100 * KB
    assert (await reader.read_next(30_000)).data == KB


@pytest.mark.parametrize(
    ("used", "shares"),
    [
        ((0, 0), (500, 500)),
        ((None, None, None, None), (250, 250, 250, 250)),
        ((None, 80, None), (450, 100, 450)),
        ((None, 800), (500, 500)),
        ((400, 80), (700, 300)),
    ],
)
def test_the_shares_of_a_rate_follow_demand_and_add_up_to_the_limit(used, shares):
    """None is a throttled broker. One without topics of the tenant takes nothing."""
    brokers = [BrokerUsage(rates=(one or 0,), throttled=(0,) * (one is None)) for one in used]

    for index, own in enumerate(brokers):
        others = [*brokers[:index], *brokers[index + 1 :], BrokerUsage(storage_bytes=1)]
        assert share_of(1_000, 0, own, others) == shares[index]
