"""Subscriptions by backlog, the storage of delayed messages, and the traffic of readers."""

import asyncio

import pytest
from typer.testing import CliRunner

from broker.service.monitoring.usage import usage_of_listed
from broker.topic.traffic import TrafficCounter
from magnetar.admin.pages import PageRequest
from magnetar.cli.app import app
from tests.broker.access.guarded import ORDERS, bearer, client, get, prepare
from tests.broker.protocols.http.rest.world import enforced
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


async def publish(sdk, topic, count, **options):
    async with await sdk.create_producer(topic) as producer:
        for _ in range(count):
            await producer.send(b"x" * 1_000, **options)


async def backlogs(sdk, **options):
    rows = (await sdk.admin.subscriptions.backlogs(**options)).subscriptions
    return [(row.topic.rpartition("/")[2], row.backlog_messages, row.loaded) for row in rows]


async def test_backlogs_sum_partitions_and_load_nothing_and_hide_other_tenants(tmp_path):
    async with InProcessCluster(brokers=("b1", "b2"), access=enforced(tmp_path)) as cluster:
        node = cluster.brokers["b1"]
        await prepare(node)
        async with client(node, "root") as root, client(node, "boss") as boss:
            for topic, partitions in ((ORDERS, 6), ("idle", 0), ("empty", 0)):
                await root.admin.topics.create(topic, partitions)
                await root.admin.subscriptions.create(topic, "s")
            for partition in range(6):
                await publish(root, f"{ORDERS}-partition-{partition}", 1)
            await publish(root, "idle", 5)
            await root.admin.topics.unload("idle")
            await root.admin.topics.unload(f"{ORDERS}-partition-0")
            orders = ("orders", 6, True)
            idle = ("idle", 5, False)

            await eventually(lambda: backlogs(root), [orders, idle])
            assert await backlogs(root, page=PageRequest(offset=1)) == [idle]
            assert await backlogs(root, page=PageRequest(search="IDL")) == [idle]
            assert await backlogs(root, namespace="shop/sales") == [orders]
            assert await backlogs(boss) == [orders]
            assert await backlogs(boss, tenant="public") == []
            _, body = await get(node, "/admin/v2/backlogs", bearer("boss"))
            assert "orders" in body and "idle" not in body


async def test_the_list_says_that_it_lacks_the_backlogs_of_a_dead_broker():
    async with InProcessCluster(brokers=("b1",)) as cluster:
        async with client(cluster.brokers["b1"]) as sdk:
            await sdk.admin.topics.create("t")
            await sdk.admin.subscriptions.create("t", "billing")
            await publish(sdk, "t", 1)
        await cluster.kill("b1")
        node = await cluster.start_broker("b2")

        async def prints(text):
            words = f"admin subscriptions backlogs --url magnetar://{node.address}"
            return text in (await asyncio.to_thread(CliRunner().invoke, app, words)).output

        await eventually(lambda: prints("unknown until their topic is loaded"))
        await node.broker.existing_topic("t")
        assert await prints("billing")


async def test_commands_show_the_lag_and_leave_the_columns_of_scripts_alone():
    async with InProcessCluster() as cluster, cluster.broker("b1") as node, client(node) as sdk:
        await sdk.subscribe("t", "billing")
        await publish(sdk, "t", 1)

        async def run(words):
            line = f"admin {words} --url magnetar://{node.address}"
            return await asyncio.to_thread(CliRunner().invoke, app, line)

        for words in ("subscriptions backlogs", "topics stats t", "subscriptions stats t billing"):
            assert "not shrinking" in (await run(words)).stdout


async def test_storage_includes_delayed_messages_also_while_unloaded():
    async with InProcessCluster() as cluster, cluster.broker("b1") as node, client(node) as sdk:
        topics = sdk.admin.topics
        await publish(sdk, "t", 5, deliver_after=86_400)
        stats = await topics.stats("t")
        assert stats.storage_bytes == stats.scheduled_bytes > 5_000
        ledgers = (await topics.why_space("t")).ledgers
        sizes = [ledger.size_bytes for ledger in ledgers if ledger.use == "schedule"]
        assert sum(sizes) == stats.scheduled_bytes

        await topics.unload("t")
        inventory = node.broker.inventory
        [listed] = await eventually(
            lambda: [topic for topic in inventory.topics() if topic.owner and topic.unloaded]
        )
        assert usage_of_listed(listed).storage_bytes == listed.stored_bytes > 5_000


async def test_a_reader_counts_as_outgoing_traffic_also_after_it_has_closed():
    async with InProcessCluster() as cluster, cluster.broker("b1") as node, client(node) as sdk:
        await publish(sdk, "t", 3)
        async with await sdk.create_reader("t") as reader:
            for _ in range(3):
                await reader.read_next()
            assert (await sdk.admin.topics.stats("t")).outgoing.messages == 3
        topic = await node.broker.existing_topic("t")
        await eventually(lambda: not topic.subscribing.readers)
        assert (await sdk.admin.topics.stats("t")).outgoing.messages == 3


def test_the_old_traffic_of_a_reader_that_closes_does_not_raise_the_rate():
    ended = TrafficCounter(0)
    reader = TrafficCounter(5)
    reader.count(1_000, 0)
    for counter in (ended, reader):
        counter.sample(100)
    reader.count(20, 0)

    ended.add(reader)

    assert (ended.read(110).messages, ended.read(110).messages_per_second) == (1_020, 2)
