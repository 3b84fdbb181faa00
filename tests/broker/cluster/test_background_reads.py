"""Lists and scans read what has changed, and work in short turns."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from broker.access.rules import Resource
from broker.api.requests import SYSTEM
from broker.protocols.http.metrics import BrokerMetrics
from broker.protocols.kafka.client import KEYS_PER_TURN, MAX_CONCURRENT, concurrently
from magnetar.topic import TopicName
from metadata import paths
from serverlib.metric_table import ITEMS_PER_PAUSE
from tenants.policies import TopicPolicies
from tests.broker.cluster.catalog.watching import ANY, Watching, full
from tests.broker.prepared_topics import FAST
from tests.broker.topic.schedule.scheduled import HOUR_MS, schedule
from tests.broker.world import TOPIC, Publisher, Subscriber, settle, world
from tests.metadata.reads import recorded_reads
from tests.support.waiting import eventually

LIMITS = replace(FAST, listing_pause_s=0.0)
TOPICS = {full(f"t{number}"): number % 3 for number in range(20)}


@pytest.fixture
async def made():
    async with world() as made:
        yield made


@pytest.fixture
async def node(made):
    node = await made.broker(limits=LIMITS)
    for name, partitions in TOPICS.items():
        await node.broker.catalog.create_topic(TopicName.parse(name), partitions)
    return node


async def second_reads(node, work) -> list[str]:
    await work()
    reads = recorded_reads(node.session)
    await work()
    return reads


@pytest.mark.parametrize("scanner", ["topic_scanner", "replication_scanner"])
async def test_a_scan_of_unchanged_topics_reads_nothing(node, scanner):
    assert await second_reads(node, getattr(node.broker.parts, scanner).scan) == []


@pytest.mark.parametrize("scanner", ["schedule_scanner", "replication_scanner"])
async def test_topics_with_a_live_owner_are_not_read_again(made, scanner):
    owner = await made.broker()
    for name in [*TOPICS][:8]:
        publisher = await Publisher.open(owner, "p", topic=name)
        await schedule(publisher, (b"later", owner.clock.wall_ms() + HOUR_MS))
    other = await made.broker("b2", TopicPolicies(replication_clusters="east,west"))
    scan = getattr(other.broker.parts, scanner).scan
    await settle(1_000)
    await scan()

    assert await second_reads(other, scan) == []


async def test_the_inventory_collects_changes_until_a_list_needs_them(made, monkeypatch):
    monkeypatch.setattr("broker.service.monitoring.inventory.COLLECT_S", 3_600)
    monkeypatch.setattr("broker.service.monitoring.inventory.SETTLE_S", 60)
    monkeypatch.setattr("broker.service.monitoring.inventory.LISTING_PAUSE_FACTOR", 0)
    node = await made.broker()
    inventory = node.broker.inventory
    running = asyncio.create_task(inventory.run())
    await settle()
    await inventory.settle()
    await node.broker.catalog.create_topic(TopicName.parse("new"))
    await settle(1_000)
    assert full("new") not in {one.name for one in inventory.topics()}

    await inventory.settle()

    assert full("new") in {one.name for one in inventory.topics()}
    running.cancel()


async def test_kafkas_metadata_is_read_once(node):
    async def describe_all():
        requests = node.broker.by_offset
        for name in await requests.list_topics(SYSTEM, Resource("public", "default")):
            assert await requests.leader_of(await requests.describe(SYSTEM, name), 0)

    assert await second_reads(node, describe_all) == []


async def test_a_pattern_lists_only_the_bucket_of_a_new_topic(made, node):
    other = await made.broker("b2")
    watching = await Watching.open(node, ANY)
    await watching.sees(TOPICS)
    await node.broker.list_topics(SYSTEM, "public/default")
    reads = recorded_reads(node.session)

    await other.broker.catalog.create_topic(TopicName.parse(TOPIC))
    await watching.sees(TOPICS | {TOPIC: 0})

    assert reads == [paths.topics_of("public", "default"), paths.topic_bucket(TOPIC)]


async def test_the_inventory_lists_nothing_when_a_broker_leaves(made, node, monkeypatch):
    monkeypatch.setattr("broker.service.monitoring.inventory.LISTING_PAUSE_FACTOR", 0)
    other = await made.broker("b2")
    inventory = node.broker.inventory
    node.broker.start_monitoring()
    await eventually(lambda: inventory.topics() and inventory.complete)
    reads = recorded_reads(node.session)

    await made.kill(other)
    await eventually(lambda: len(inventory.topics()) == len(TOPICS))

    assert all(paths.is_leaf(path) for path in reads if path.startswith(paths.TOPICS))


async def test_naming_a_leader_leaves_no_watch_on_a_deleted_topic(made, node):
    name = TopicName.parse("t0")
    assert await node.broker.parts.leaders.exists(name)

    await node.broker.lifecycle.delete(name.full, force=True)
    await settle()

    assert not await node.broker.parts.leaders.exists(name)
    assert not made.ground.embedded.watches.is_watched(paths.topic(name.full))


async def test_kafkas_requests_yield_although_no_key_has_to_wait():
    done = []

    async def work(key):
        done.append(key)

    task = asyncio.create_task(concurrently(range(1_000), work))
    while not task.done():
        done.clear()
        await asyncio.sleep(0)
        assert len(done) <= KEYS_PER_TURN * MAX_CONCURRENT


@pytest.mark.extended
async def test_metrics_pause_between_topics_and_still_add_up(node, monkeypatch):
    count = ITEMS_PER_PAUSE + 5
    for number in range(count):
        await Subscriber.open(node, topic=f"loaded-{number}")
    kind = type(node.broker.registry.all()[0])
    subscriptions = kind.subscriptions
    measured = set()
    monkeypatch.setattr(
        kind, "subscriptions", lambda topic: measured.add(topic.name) or subscriptions(topic)
    )
    gateway = SimpleNamespace(requests_total=0, failed_requests_total=0)
    served = SimpleNamespace(broker=node.broker, handlers=[], gateway=gateway)
    values = {}

    for family in BrokerMetrics(lambda: served, []).collect():
        assert len(measured) <= ITEMS_PER_PAUSE
        measured.clear()
        values |= {sample.name: sample.value for sample in family.samples}

    assert values["magnetar_broker_consumers"] == values["magnetar_topic_consumers"] == count
