"""Retained messages in runs, and subscriptions that read them in steps."""

import asyncio
from dataclasses import replace

import pytest

from broker.features.mqtt.feature import Mqtt
from broker.features.mqtt.retained import reader
from broker.features.mqtt.retained.keys import key_of
from broker.features.mqtt.retained.reader import RetainedReader
from broker.features.mqtt.retained.storage import RetainedStorage
from broker.features.mqtt.retained.table import RetainedTable
from broker.features.mqtt.state.records import Queued
from broker.settings import MqttLimits
from ledger.retained_store import RetainedStore
from magnetar.errors import EntryNotFound, NotEnoughBookies
from metadata.retained import NO_RETAINED
from tests.broker.protocols.mqtt.conftest import TOPIC
from tests.broker.protocols.mqtt.raw import PERSISTENT, Closed
from tests.broker.protocols.mqtt.retaining import (
    NAMES,
    SMALL,
    all_retained,
    filled,
    retain,
    stored_of,
    table_of,
    until_stored,
)
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.fixture
async def cluster(empty_cluster):
    return await filled(empty_cluster)


async def test_runs_are_merged_counted_and_deleted_with_their_topic(cluster):
    publisher, wanted = await cluster.client(), dict.fromkeys(NAMES, b"old")
    for turn in range(8):
        payload, names = b"%d" % turn if turn % 3 else b"", NAMES[3 * turn : 3 * turn + 8]
        await retain(publisher, names, payload)
        await until_stored(cluster)
        wanted |= dict.fromkeys(names, payload)
    wanted = {name: one for name, one in wanted.items() if one}
    await eventually(lambda: len(stored_of(cluster).runs) <= 4)
    await retain(publisher, ["last"])

    await cluster.reload("snapshot")

    assert await all_retained(cluster) == wanted | {"last": b"old"}
    admin, ledgers = (await cluster.sdk()).admin, stored_of(cluster).ledgers
    assert (await admin.topics.stats("mqtt")).mqtt.retained_messages == len(wanted) + 1
    assert {*ledgers} <= {one.ledger_id for one in (await admin.topics.why_space("mqtt")).ledgers}
    await admin.topics.truncate("mqtt")
    assert len(await all_retained(cluster)) == len(wanted) + 1
    await admin.topics.delete("mqtt", force=True)
    assert not await admin.ledgers.unclaimed()
    assert await all_retained(cluster) == {}


async def test_runs_count_against_the_tenant_until_their_messages_are_removed(cluster):
    inventory = cluster.owner.broker.inventory
    await eventually(lambda: inventory.stored_bytes("public") > 0)  # the log's ledger is open

    await retain(await cluster.client(), NAMES, b"")

    await eventually(lambda: not stored_of(cluster).ledgers)
    await eventually(lambda: not inventory.stored_bytes("public"))
    await cluster.reload("abandon")

    assert await all_retained(cluster) == {}
    assert table_of(cluster).messages == 0


async def test_expired_messages_are_removed_unless_they_were_replaced(cluster, monkeypatch):
    publisher = await cluster.client()
    await retain(publisher, NAMES[:20], b"short", message_expiry=60)
    await until_stored(cluster)
    await retain(publisher, NAMES[:2], b"new")
    await retain(publisher, ["recent"], message_expiry=60)
    clock = cluster.topic.features.get(Mqtt)._context.clock
    monkeypatch.setattr(clock, "wall_ms", lambda now=clock.wall_ms: now() + 61_000)

    assert [*await all_retained(cluster)] == NAMES[:2] + NAMES[20:]
    await cluster.topic.maintain()
    await eventually(lambda: table_of(cluster).messages == 12)
    assert [*await all_retained(cluster)] == NAMES[:2] + NAMES[20:]


@pytest.mark.parametrize("how", ["reconnect", "unload", "snapshot"])
async def test_a_read_goes_on_where_it_was(cluster, how):
    one = await cluster.client("s", **PERSISTENT, receive_maximum=2)
    await one.subscribe("t/+")
    found = await one.receive(10)
    await one.sync()
    assert cluster.topic.features.get(Mqtt).store.queued_messages == 0

    if how != "unload":
        await one.disconnect()
    if how != "reconnect":
        await cluster.reload(how)
    if how != "unload":
        one = await cluster.client("s", **PERSISTENT)

    found += await one.receive(20)
    await one.sync()
    assert [x.topic for x in found] == NAMES and not one.messages


@pytest.mark.parametrize("max_ahead", [1, 1_000])
async def test_live_messages_take_turns_with_a_read_and_follow_their_topics_retained_one(
    empty_cluster, monkeypatch, max_ahead
):
    monkeypatch.setattr(reader, "TURN_STEPS", 3)
    cluster = await filled(empty_cluster, replace(SMALL, queued_per_session=max_ahead))
    one, publisher = await cluster.client(receive_maximum=1), await cluster.client()
    await one.subscribe("t/#")
    await publisher.publish("t/29", b"replaced", retain=True)
    await publisher.publish("t/20", b"live")
    await publisher.publish("t/28", b"live")

    found = await one.receive(4)
    await one.sync()
    await cluster.reload("snapshot")
    found = [(x.topic, x.payload) for x in found + await one.receive(28)]
    await one.sync()

    assert sorted(x for x, payload in found if payload == b"old") == NAMES[:29]
    assert not one.messages and found.index(("t/20", b"live")) < 15
    for topic in ("t/20", "t/28"):
        assert [payload for x, payload in found if x == topic] == [b"old", b"live"]


async def test_a_read_includes_what_was_replaced_with_qos_0_while_it_was_offline(cluster):
    one = await cluster.client("s", **PERSISTENT, receive_maximum=1)
    publisher = await cluster.client()
    await one.subscribe("t/#")
    await one.peek()
    await one.disconnect()
    for name in ("t/00", "t/20"):
        await publisher.publish(name, b"new", qos=0, retain=True)
    await publisher.sync()
    await cluster.reload("snapshot")

    found = await (await cluster.client("s", **PERSISTENT)).receive(30)

    assert [x.topic for x in found] == NAMES
    assert [x.topic for x in found if x.payload == b"new"] == ["t/00", "t/20"]


async def test_a_long_read_holds_up_neither_another_subscription_nor_a_shared_one(
    empty_cluster, monkeypatch
):
    monkeypatch.setattr(reader, "TURN_STEPS", 3)
    cluster = await filled(empty_cluster)
    one, publisher = await cluster.client(receive_maximum=1), await cluster.client()
    await one.subscribe("t/#", "t/29", "$share/g/jobs")
    await publisher.publish("jobs", b"job")

    assert {"t/29", "jobs"} <= {x.topic for x in await one.receive(15)}
    last = await one.peek()
    await one.unsubscribe("t/#")
    await one.acknowledge(last)
    await one.sync()
    assert not one.messages


async def test_readers_share_a_bounded_number_of_steps_per_iteration(cluster, monkeypatch):
    monkeypatch.setattr(reader, "STEPS_AT_ONCE", 5)
    clients, counts, get = [await cluster.client() for _ in range(5)], [0], RetainedTable.get

    def counted(table, key):
        counts[-1] += 1
        return get(table, key)

    def next_iteration():
        nonlocal timer
        counts.append(0)
        timer = asyncio.get_running_loop().call_soon(next_iteration)

    monkeypatch.setattr(RetainedTable, "get", counted)
    timer = asyncio.get_running_loop().call_soon(next_iteration)
    await asyncio.gather(*(one.subscribe("+/+", qos=0) for one in clients))
    for one in clients:
        assert [x.topic for x in await one.receive(30)] == NAMES
    timer.cancel()

    assert max(counts) <= 15


async def test_each_exact_subscription_of_a_hub_costs_one_lookup(empty_cluster, monkeypatch):
    await empty_cluster.add()
    hub, names, lookups = await empty_cluster.client(), [f"e/{n}" for n in range(500)], []
    await retain(hub, names)
    get = RetainedTable.get
    monkeypatch.setattr(RetainedTable, "get", lambda *both: lookups.append(1) or get(*both))

    await hub.subscribe(*names, "e/none", qos=0)

    assert sorted(x.topic for x in await hub.receive(500)) == sorted(names)
    assert len(lookups) == 500


async def test_copies_that_release_0_3_has_queued_outlive_the_first_run(empty_cluster, monkeypatch):
    def queue_copies(reader, session, _filter) -> None:
        delivery = cluster.topic.features.get(Mqtt).coordinator._delivery
        for name in NAMES:
            ordinal = reader._table.get(key_of(name)).ordinal
            delivery.queue(session, Queued(session.id, ordinal, 1, True, b"", True))

    cluster = empty_cluster
    monkeypatch.setattr(RetainedReader, "start", queue_copies)
    monkeypatch.setattr(RetainedStorage, "_is_flush_due", False)
    await cluster.add(mqtt=SMALL)
    await retain(await cluster.client(), NAMES)
    one = await cluster.client("s", **PERSISTENT, receive_maximum=1)
    await one.subscribe("#")
    await one.disconnect()
    store = cluster.topic.features.get(Mqtt).store
    assert stored_of(cluster) == NO_RETAINED and store.by_client["s"].retained is None

    monkeypatch.undo()
    await cluster.topic.maintain()
    await eventually(lambda: stored_of(cluster).runs)
    await until_stored(cluster)
    await cluster.reload("snapshot")

    one = await cluster.client("s", **PERSISTENT)
    assert [x.topic for x in await one.receive(30)] == NAMES


async def test_messages_stay_in_the_state_until_their_run_is_listed(cluster, monkeypatch):
    async def refuse(_store):
        raise NotEnoughBookies("too few")

    monkeypatch.setattr(RetainedStore, "begin", refuse)
    await retain(await cluster.client(), NAMES, b"new")
    await eventually(lambda: "too few" in cluster.topic.features.get(Mqtt).stats().problem)

    await cluster.reload("snapshot")

    assert await all_retained(cluster) == dict.fromkeys(NAMES, b"new")


async def test_a_lost_run_is_reported_until_the_topic_is_truncated(cluster, monkeypatch):
    async def lose(*_):
        raise EntryNotFound("no bookie has it")

    monkeypatch.setattr(RetainedStore, "read", lose)
    monkeypatch.setattr("broker.features.mqtt.coordinator.RETRY_S", 0)
    await cluster.reload("unload")
    await retain(await cluster.client(), ["new"])
    admin = (await cluster.sdk()).admin

    assert "new" in await all_retained(cluster)
    assert "are lost" in str(await admin.diagnose("mqtt"))
    await admin.topics.truncate("mqtt")
    stats = (await admin.topics.stats(TOPIC)).mqtt
    assert not stats.problem and stats.retained_messages == len(await all_retained(cluster))


async def test_at_the_limit_each_client_is_told_and_qos_0_is_still_delivered(empty_cluster):
    await empty_cluster.add(mqtt=MqttLimits(retained_bytes=50))
    watcher, new, old, silent = [await empty_cluster.client(version=x) for x in (5, 5, 4, 5)]
    await retain(new, ["first"])
    await watcher.subscribe("a/#")

    assert await new.publish("a/new", b"1", retain=True) == 0x97
    assert await new.publish("first", bytes(51), retain=True) == 0x97
    with pytest.raises(Closed):
        await old.publish("a/old", b"2", retain=True)
    await silent.publish("a/silent", b"3", qos=0, retain=True)

    assert await silent.closed() == 0x97
    assert await watcher.payloads() == [b"3"]
    assert await all_retained(empty_cluster) == {"first": b"old"}
