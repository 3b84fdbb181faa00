"""The lists of groups, queues, devices and transactions after an owner's crash, or a restore."""

import asyncio
from functools import partial

import pika
import pytest

from broker.cluster.ownership.schedule_scanner import ScheduleScanner
from broker.service.administration.transactions import local
from broker.topic.topic import Topic
from magnetar import Client
from magnetar.errors import InvalidArgument
from tests.broker.protocols.kafka import raw as kafka
from tests.broker.protocols.mqtt import raw as mqtt
from tests.broker.protocols.rocketmq import raw as rocketmq
from tests.support.cluster import BROKERS, ClusterOnDisk
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended
OWNER, OTHER = BROKERS


@pytest.fixture
async def cluster(tmp_path):
    async with ClusterOnDisk(
        tmp_path, stopped=[OTHER], amqp_port=0, kafka_port=0, mqtt_port=0, rocketmq_port=0
    ) as running:
        yield running


def client_of(cluster, broker: str = OWNER) -> Client:
    return Client(f"magnetar://{cluster.address_of(broker)}")


async def add_rows(cluster, client: Client, name: str) -> None:
    """Add a row with this name to each list."""
    node = cluster.brokers[OWNER]

    def fill_queue() -> None:
        address = node.amqp_address
        with pika.BlockingConnection(pika.ConnectionParameters(address.host, address.port)) as one:
            channel = one.channel()
            channel.confirm_delivery()
            channel.queue_declare(name, durable=True)
            channel.basic_publish("", name, b"job")

    await asyncio.to_thread(fill_queue)
    producer = await client.create_producer("t")
    await producer.send(b"x")
    await (await client.create_producer("u")).send(b"x", transaction=client.transaction(800))
    async with kafka.connected(node.kafka_address) as raw:
        await eventually(lambda: raw.commit(name, "t", 0), 0)
    async with mqtt.connected(node.mqtt_address, name, **mqtt.PERSISTENT) as device:
        await device.disconnect()


async def lists(admin) -> tuple:
    """Return the names of the groups, queues and devices, and the number of transactions."""
    groups, queues = await admin.groups.list(), await admin.queues.summaries()
    devices, transactions = await admin.devices.list(), await admin.transactions.list()
    return (
        [one.name for one in groups.groups],
        [one.name for one in queues.queues],
        [one.client_id for one in devices.devices],
        len(transactions.transactions),
        [*filter(None, (one.page.unanswered for one in (groups, queues, devices, transactions)))],
    )


async def complete_lists(admin) -> tuple:
    """Return the first lists that claim to be complete."""
    results = []

    async def is_complete() -> bool:
        results.append(await lists(admin))
        return not results[-1][-1]

    await eventually(is_complete)
    return results[-1]


async def check_lists(cluster, broker: str, names: list[str]) -> None:
    async with client_of(cluster, broker) as client:
        await eventually(partial(lists, client.admin), (names, names, names, len(names), []))
    # Brokers load the coordinators and participants of open transactions by themselves.
    loaded = {x.name.rpartition("/")[2] for x in cluster.brokers[broker].broker.registry.all()}
    assert {one for one in loaded if not one.startswith("__transaction_state")} <= {"t", "u"}


async def test_the_last_changes_of_a_killed_owner_are_listed(cluster):
    async with client_of(cluster) as client:
        for name in ("a", "b"):
            await add_rows(cluster, client, name)
        await cluster.kill(OWNER)
        await cluster.restart(OTHER)

        await check_lists(cluster, OTHER, ["a", "b"])
        await cluster.restart(OWNER)  # so that the client can close


@pytest.mark.parametrize("is_unloaded", [False, True])
async def test_after_a_restore_the_lists_have_what_loading_finds(cluster, is_unloaded):
    async with client_of(cluster) as client:
        await add_rows(cluster, client, "a")
        broker = cluster.brokers[OWNER].broker
        for topic in [*broker.registry.all()] * is_unloaded:
            await broker.unload(topic)
        backup = await cluster.backup()
        await add_rows(cluster, client, "b")
        await cluster.restore(backup)

        before = await complete_lists(client.admin)
        broker = cluster.brokers[OWNER].broker
        assert not broker.registry.get("persistent://public/default/mqtt")
        for one in await broker.stored_states.unloaded():
            await broker.existing_topic(one.name)
        assert before[:3] == (await complete_lists(client.admin))[:3]
        assert all("a" in names for names in before[:3])
        # A coordinator aborts the transactions from before the restore when it loads.
        await eventually(partial(lists, client.admin), (*before[:3], 0, []))


@pytest.fixture(params=["loading", "closing"])
def during_reload(request, cluster, monkeypatch):
    """Make a call while the topic whose name has a prefix is loading, or closing."""
    broker, paused, resumed = cluster.brokers[OWNER].broker, asyncio.Event(), asyncio.Event()
    load, close = broker.registry._load, Topic.close

    async def load_slowly(*arguments) -> Topic:
        topic = await load(*arguments)
        paused.set()
        await resumed.wait()
        return topic

    async def close_slowly(topic: Topic) -> None:
        topic.closing = True
        paused.set()
        await resumed.wait()
        topic.closing = False
        await close(topic)

    async def reload(topic: Topic) -> None:
        await broker.unload(topic)
        await broker.existing_topic(topic.name)

    async def during_reload(prefix: str, call):
        [topic] = [one for one in broker.registry.all() if f"/{prefix}" in one.name]
        if request.param == "loading":
            monkeypatch.setattr(broker.registry, "_load", load_slowly)
        else:
            monkeypatch.setattr(Topic, "close", close_slowly)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(reload(topic))
            await paused.wait()
            try:
                return await call()
            finally:
                resumed.set()

    return during_reload


@pytest.mark.parametrize(
    ("kind", "prefix"),
    [("groups", "__consumer_offsets"), ("devices", "mqtt"), ("transactions", "__transaction")],
)
async def test_a_list_is_incomplete_while_its_topic_reloads(cluster, during_reload, kind, prefix):
    async with client_of(cluster) as client:
        await add_rows(cluster, client, "a")
        await complete_lists(client.admin)

        listed = await during_reload(prefix, getattr(client.admin, kind).list)

        assert OWNER in listed.page.unanswered
        assert await complete_lists(client.admin) == (["a"], ["a"], ["a"], 1, [])


async def test_no_lag_is_missing_silently_while_a_partition_reloads(cluster, during_reload):
    async def lag() -> tuple[int, bool]:
        [group] = (await client.admin.groups.list()).groups
        return group.lag, group.is_lag_complete

    async with client_of(cluster) as client:
        await add_rows(cluster, client, "a")
        await eventually(lag, (1, True))

        assert await during_reload("t", lag) in {(0, False), (1, True)}
        await eventually(lag, (1, True))


async def test_half_messages_are_not_missing_silently_and_are_rolled_back_once(
    cluster, monkeypatch
):
    async with (
        rocketmq.connected(cluster.brokers[OWNER].rocketmq_address) as raw,
        client_of(cluster) as client,
    ):
        transactions = client.admin.transactions
        kept, *_ = [await raw.send_half("t", one) for one in (b"kept", b"dropped", b"open")]
        committed, dropped, _ = sorted(x.id for x in (await transactions.list()).transactions)
        monkeypatch.setattr(local, "MAX_HALF_MESSAGES", 1)
        assert "only 1 half" in (await transactions.list()).page.unanswered[OWNER]

        await transactions.abort(dropped)  # although it is not listed
        await raw.end("t", kept)
        for own_id, outcome in ((dropped, "aborted"), (committed, "committed")):
            with pytest.raises(InvalidArgument, match=f"already {outcome}"):
                await transactions.abort(own_id)
        assert not (await transactions.list()).page.unanswered

    async def problem() -> str:
        return (await client.admin.transactions.list()).page.unanswered.get(OWNER, "")

    monkeypatch.setattr(ScheduleScanner, "_is_mine", lambda *_: False)
    await cluster.kill(OWNER)
    await cluster.restart(OWNER)
    async with client_of(cluster) as client:
        topic = "persistent://public/default/t"
        await eventually(
            problem, f"{topic} may have half messages, and is about to be loaded again"
        )
        assert not (await client.admin.transactions.list(tenant="other")).page.unanswered
        assert not cluster.brokers[OWNER].broker.registry.all()
        await client.admin.topics.stats("t")
        await eventually(problem, "")
        assert len((await client.admin.transactions.list()).transactions) == 1
