"""The backlog of an unloaded topic stays in lists, metrics, charts and diagnoses."""

import math
from types import SimpleNamespace

import pytest

from broker.protocols.http.metrics import BrokerMetrics
from broker.settings import BrokerLimits
from broker.topic.deadlines import ROUNDS_FOR_WORK
from tests.features.cluster import client_of
from tests.support.cluster import ClusterOnDisk
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

TOPIC = "persistent://public/default/orders"
UNATTENDED = "magnetar_topic_backlog_without_consumers_messages"


@pytest.fixture
async def cluster(tmp_path):
    limits = BrokerLimits(topic_scan_interval_s=1)
    async with ClusterOnDisk(tmp_path, limits=limits) as made:
        yield made


def brokers_of(cluster) -> list:
    return [node.broker for node in cluster.brokers.values()]


def metric(cluster, name: str) -> float:
    def families(broker):
        unused = SimpleNamespace(requests_total=0, failed_requests_total=0)
        served = SimpleNamespace(broker=broker, handlers=[], gateway=unused)
        return BrokerMetrics(lambda: served, []).collect()

    found = [family for broker in brokers_of(cluster) for family in families(broker)]
    return sum(one.value for family in found for one in family.samples if one.name == name)


async def charted_backlog(cluster) -> int:
    for broker in brokers_of(cluster):
        await broker.history.sample()
    return sum(broker.history.since(0)[-1].backlog_messages for broker in brokers_of(cluster))


def loaded_topics(cluster) -> list:
    return [topic for broker in brokers_of(cluster) for topic in broker.registry.all()]


async def unload(cluster, client) -> None:
    """Unload the topic without work that the next scan would load it for."""
    await client.admin.policies.set({"retention_minutes": -1}, topic=TOPIC)
    for topic in loaded_topics(cluster):
        await eventually(lambda topic=topic: topic.policies.retention_ms, math.inf)
        for _ in range(ROUNDS_FOR_WORK):
            await topic.maintain()
    await client.admin.topics.unload(TOPIC)


async def leave_backlog(cluster, client, count: int) -> None:
    async with await client.create_producer(TOPIC) as producer:
        await client.admin.subscriptions.create(TOPIC, "billing")
        for number in range(count):
            await producer.send(b"order", partition_key=str(number))
    await unload(cluster, client)


@pytest.mark.parametrize("partitions", [0, 3])
async def test_a_dead_consumers_backlog_is_reported_once_and_loads_nothing(cluster, partitions):
    async with client_of(cluster) as client:
        await client.admin.topics.create(TOPIC, partitions=partitions)
        await leave_backlog(cluster, client, 7)

        for killed in (None, "broker-1"):
            if killed:
                await cluster.kill(killed)
            await eventually(lambda: metric(cluster, UNATTENDED), 7)
            assert metric(cluster, "magnetar_broker_backlog_messages") == 7
            assert await charted_backlog(cluster) == 7
            (finding,) = [one for one in await client.admin.diagnose() if one.topic == TOPIC]
            assert (finding.code, finding.subscription) == ("no_consumers", "billing")
            assert "7 messages" in finding.effect
            for broker in brokers_of(cluster):
                await broker.topic_scanner.scan()
            assert not loaded_topics(cluster)


async def test_a_backlog_that_lacks_some_partitions_is_given_as_a_minimum(cluster, monkeypatch):
    for module in ("cluster.local_inspection", "diagnosis.operations"):
        monkeypatch.setattr(f"broker.service.administration.{module}.MAX_SUSPECTS", 1)
    async with client_of(cluster) as client:
        await client.admin.topics.create(TOPIC, partitions=3)
        await leave_backlog(cluster, client, 7)
        await eventually(lambda: metric(cluster, UNATTENDED), 7)

        assert (await client.admin.diagnose())[0].effect.startswith("its backlog is at least ")


async def test_the_figures_follow_a_topic_that_is_loaded_consumed_and_created_again(cluster):
    async with client_of(cluster) as client:
        await leave_backlog(cluster, client, 7)
        await eventually(lambda: metric(cluster, UNATTENDED), 7)

        await client.admin.subscriptions.skip(TOPIC, "billing", 2)
        await eventually(lambda: metric(cluster, UNATTENDED), 5)
        await unload(cluster, client)
        await eventually(lambda: metric(cluster, UNATTENDED), 5)

        await client.admin.topics.delete(TOPIC, force=True)
        await eventually(lambda: metric(cluster, UNATTENDED), 0)
        await leave_backlog(cluster, client, 1)
        await eventually(lambda: metric(cluster, UNATTENDED), 1)


async def test_the_backlog_of_a_killed_owners_topic_returns_with_the_next_scan(cluster):
    async with client_of(cluster) as client:
        await leave_backlog(cluster, client, 7)
        await client.admin.subscriptions.skip(TOPIC, "billing", 2)
        owner = await cluster.owner_of(TOPIC)

    await cluster.kill(owner)

    await eventually(lambda: metric(cluster, UNATTENDED), 5)
