"""Loading a topic costs what its live state costs: ten times the history is not more to replay.

A replay grows until the next snapshot, so each case compares the largest that a crash would have
left, and then counts what a real load reads.
"""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from broker.settings import BrokerLimits, TransactionLimits
from broker.topic.topic import Topic
from ledger.driver import ReadHandle
from ledger.state_log import StateLog
from ledger.state_tail import FIRST_READ_ENTRIES, USUAL_READ_ENTRIES
from magnetar import Client
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.mqtt import raw as mqtt
from tests.broker.world import Publisher, Subscriber, position_of, settle, world
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

HISTORY = 20
LIMITS = BrokerLimits(state_snapshot_records=8, remembered_batches=2, checkpoint_entries=2)


@asynccontextmanager
async def cursors(node, client):
    consumer = await client.subscribe("t", "s")
    producer = await client.create_producer("t")

    async def step(number):
        await producer.send(b"m")
        await consumer.acknowledge(await consumer.receive())

    yield step


@asynccontextmanager
async def deduplication(node, client):
    async def step(number):
        async with await client.create_producer("t", producer_name="till") as producer:
            await producer.send(b"m")

    yield step


@asynccontextmanager
async def group_offsets(node, client):
    async with kafka.connected(node.kafka_address) as raw:
        await raw.create("t")

        async def step(number):
            assert not await raw.commit("g", "t", number)

        yield step


@asynccontextmanager
async def transactions(node, client):
    consumer = await client.subscribe("t", "s")
    producer = await client.create_producer("t")

    async def step(number):
        await producer.send(b"m")
        async with client.transaction() as transaction:
            await consumer.acknowledge(await consumer.receive(), transaction=transaction)

    yield step


@asynccontextmanager
async def queues(node, client):
    await client.admin.exchanges.create("shop")
    await client.admin.queues.create("q")

    async def step(number):
        await client.admin.exchanges.bind("shop", "q", "key")
        await client.publish("shop", "key", b"m")
        await client.admin.exchanges.unbind("shop", "q", "key")

    yield step


@asynccontextmanager
async def mqtt_sessions(node, client):
    async with mqtt.connected(node.mqtt_address, "device", **mqtt.PERSISTENT) as device:
        await device.subscribe("a")

        async def step(number):
            await device.subscribe("b")
            await device.unsubscribe("b")
            if number % 10 == 0:
                await device.publish("a", b"m")
                await device.receive()

        yield step


@pytest.fixture
def entries_read(monkeypatch) -> list[int]:
    counts = []
    read = ReadHandle.read

    async def counted(*arguments):
        entries = await read(*arguments)
        counts.append(len(entries))
        return entries

    monkeypatch.setattr(ReadHandle, "read", counted)
    return counts


@pytest.mark.parametrize(
    "kind", [cursors, deduplication, group_offsets, transactions, queues, mqtt_sessions]
)
async def test_ten_times_the_history_is_not_more_to_replay(kind, monkeypatch, entries_read):
    costs = []
    append = StateLog.append

    def measured(log, *arguments):
        append(log, *arguments)
        costs.append(log.replay_cost)

    monkeypatch.setattr(StateLog, "append", measured)
    async with (
        InProcessCluster() as made,
        made.broker(
            "b1",
            limits=LIMITS,
            transactions=TransactionLimits(max_outcomes=5),
            kafka_port=0,
            mqtt_port=0,
        ) as node,
    ):
        async with Client(f"magnetar://{node.address}") as client, kind(node, client) as step:
            for number in range(10 * HISTORY):
                if number == HISTORY:
                    young_cost = max(costs)
                await step(number)
        assert len(costs) >= 10 * HISTORY
        assert max(costs) <= 1.5 * young_cost  # snapshots differ, as in what is in flight

        for topic in node.broker.registry.all():
            topic.abandon()
            entries_read.clear()
            await node.broker.registry.obtain(topic.name)
            assert sum(entries_read) <= FIRST_READ_ENTRIES + USUAL_READ_ENTRIES + 10


async def test_ten_times_the_cancelled_delayed_messages_are_not_more_to_replay(entries_read):
    async with (
        InProcessCluster() as made,
        made.broker("b1", limits=replace(LIMITS, maintenance_interval_s=3_600)) as node,
        Client(f"magnetar://{node.address}") as client,
    ):

        async def read_by_load(name: str, history: int) -> int:
            async with await client.create_producer(name) as producer:
                await producer.send(b"stays", deliver_after=3_600)
                for _ in range(history):
                    await producer.cancel(await producer.send(b"m", deliver_after=3_600))
            topic = await node.broker.parts.locator.open_named(name)
            await topic.maintain()
            await eventually(lambda: not topic.schedule.is_reducing)
            topic.abandon()
            entries_read.clear()
            assert (await node.broker.registry.obtain(topic.name)).schedule.count == 1
            return sum(entries_read)

        young = await read_by_load("young", HISTORY)
        assert await read_by_load("old", 10 * HISTORY) <= young + FIRST_READ_ENTRIES


async def acknowledge_every_other(node, count: int) -> Topic:
    consumer = await Subscriber.open(node, permits=2 * count, shared=True)
    await (await Publisher.open(node)).publish(*[b"m"] * 2 * count)
    await consumer.receive(2 * count)
    for index in range(0, 2 * count, 2):
        assert not await consumer.acknowledge(position_of(consumer.deliveries[0], index))
    return await node.topic()


async def test_a_long_state_ledger_of_an_older_release_is_replayed_once(monkeypatch, entries_read):
    async with world() as made:
        with monkeypatch.context() as patch:
            patch.setattr("broker.topic.snapshots.Snapshots.check", lambda _self: None)
            node = await made.broker()
            topic = await acknowledge_every_other(node, 500)
        cursor = topic.subscription_named("s").cursor
        reads = []
        for _ in range(2):
            await made.kill(node)
            entries_read.clear()
            node = await made.broker()
            topic = await node.topic()
            reads.append(sum(entries_read))
            await settle()
            await topic.write_checkpoint()
            assert topic.subscription_named("s").cursor.chunks() == cursor.chunks()

        assert reads[0] > 500 and reads[1] < 10


async def test_a_snapshot_that_cannot_be_appended_gets_a_new_ledger(monkeypatch):
    monkeypatch.setattr("broker.topic.snapshots.MAX_SNAPSHOT_BYTES", 10)
    monkeypatch.delattr(StateLog, "append_snapshot")
    async with world() as made:
        topic = await acknowledge_every_other(await made.broker(limits=LIMITS), 100)
        before = topic.log.managed.state.replay_cost

        await topic.maintain()

        assert topic.log.managed.state.replay_cost < before / 10
