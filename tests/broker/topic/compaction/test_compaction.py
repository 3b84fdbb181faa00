"""Compaction keeps the latest message of each key, for readers and consumers that ask for it."""

import asyncio
import random

import pytest

from broker.api import requests as api
from broker.api.requests import SYSTEM, OpenConsumer, SubscriptionKind
from broker.topic.compaction import rewrite
from ledger.compacted_store import CompactedStore
from magnetar import ConsumerType, InitialPosition
from magnetar.errors import (
    ConsumerBusy,
    InvalidArgument,
    LedgerNotFound,
    MagnetarError,
    NotEnoughBookies,
    NotSupported,
)
from metadata.ledgers import LedgerRepository
from metadata.topics import TopicRepository
from tests.broker.topic.compaction.compacted import (
    compact,
    compacted,
    owned,
    publish,
    read_all,
    rest_of,
    set_policies,
    shown,
)
from tests.client.resizing.keyed import TOPIC, WAIT_MS, consumed, partition, read
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

COMPACTED = {"read_compacted": True, "initial_position": InitialPosition.Earliest}


async def backlog(cluster, name: str = "s") -> int:
    return (await cluster.client.admin.subscriptions.stats(TOPIC, name)).backlog_messages


async def stray_ledgers(cluster) -> set[int]:
    ledgers = {one async for one in LedgerRepository(cluster.machine.store.open_session()).list()}
    loaded = (one for node in cluster.nodes for one in node.broker.registry.all())
    return ledgers.difference(*(one.log.managed.record.every_ledger for one in loaded))


async def test_the_latest_values_keep_their_ids_and_outlive_the_log(cluster):
    await publish(cluster, "a=1 b=1 x c=1", "a=2 d=1 b=", "d=2", "c=")
    before = await read_all(cluster)

    assert (await compact(cluster)).messages == 3
    assert len(await read_all(cluster, read_compacted=False)) == 9
    await compact(cluster, trim=True)
    await cluster.topics.unload(TOPIC)

    after = await read_all(cluster)
    assert shown(after) == "x a=2 d=2"
    fields = [(one.message_id, one.sequence_id, one.publish_timestamp) for one in before + after]
    assert fields[9:] == [fields[2], fields[4], fields[7]]
    assert await read_all(cluster, read_compacted=False) == []
    await publish(cluster, "a=3 d=")
    assert shown(await read_all(cluster)) == "x a=2 d=2 a=3 d="
    await compact(cluster)
    assert shown(await read_all(cluster)) == "x a=3"
    assert not await stray_ledgers(cluster)


@pytest.mark.parametrize("partitions", [0, 3])
async def test_more_keys_than_fit_into_memory_equal_a_dictionary(cluster, partitions):
    await cluster.create(partitions)
    chance, expected = random.Random(1), {}
    for _ in range(2):
        pairs = [(f"k{chance.randrange(300)}", chance.choice(["", f"{n}"])) for n in range(600)]
        expected.update(pairs)
        words = ["=".join(pair) for pair in pairs]
        await publish(cluster, *(" ".join(words[at : at + 40]) for at in range(0, 600, 40)))
        await compact(cluster, trim=True)

    wanted = sorted(f"{key}={value}" for key, value in expected.items() if value)
    assert sorted(shown(await read_all(cluster)).split()) == wanted
    consumer = await cluster.client.subscribe(TOPIC, "s", **COMPACTED)
    assert sorted(shown(await consumed(consumer, len(wanted))).split()) == wanted

    async def is_consumed():
        return not await backlog(cluster)

    await eventually(is_consumed)


async def test_a_reader_that_is_behind_gets_tombstones_until_their_retention_ends(cluster):
    await publish(cluster, "a=1 b=1")
    start = (await read_all(cluster))[0].message_id
    await publish(cluster, "a= c=1")
    await compact(cluster, trim=True)
    assert shown(await read_all(cluster, start)) == "b=1 a= c=1"

    await set_policies(cluster, tombstone_retention_ms=0)
    await publish(cluster, "d=1")
    await compact(cluster)

    assert shown(await read_all(cluster, start)) == "b=1 c=1 d=1"


async def test_a_tombstone_stays_for_a_subscription_that_has_not_acknowledged_it(cluster):
    await cluster.create(0)
    await set_policies(cluster, tombstone_retention_ms=0)
    async with cluster.client.subscribe(TOPIC, "s", **COMPACTED) as consumer:
        await publish(cluster, "a=1")
        await consumer.receive(WAIT_MS)
    await publish(cluster, "a= b=1")
    await compact(cluster)

    consumer = await cluster.client.subscribe(TOPIC, "s", **COMPACTED)

    assert shown(await consumed(consumer, 2)) == "a= b=1"


async def test_a_tombstone_stays_for_a_subscription_that_begins_during_its_compaction(
    cluster, monkeypatch
):
    await cluster.create(0)
    await set_policies(cluster, tombstone_retention_ms=0)
    await publish(cluster, "a=1")
    await compact(cluster)
    await publish(cluster, "a=", "b=1")
    write_run, consumers = rewrite.write_run, []

    async def subscribe_meanwhile(*arguments):
        if not consumers:
            consumers.append(await cluster.client.subscribe(TOPIC, "s", **COMPACTED))
            assert shown([await consumers[0].receive(WAIT_MS)]) == "a=1"
            await consumers[0].close()
        return await write_run(*arguments)

    monkeypatch.setattr(rewrite, "write_run", subscribe_meanwhile)
    await compact(cluster)

    consumer = await cluster.client.subscribe(TOPIC, "s", **COMPACTED)
    assert shown(await consumed(consumer, 1)) == "a="


async def test_a_subscription_keeps_its_place_in_the_compacted_messages(cluster):
    await publish(cluster, "a=1 b=1 c=1", "b=2 d=1 e=1", "e=2")
    await compact(cluster, trim=True)
    async with cluster.client.subscribe(TOPIC, "s", **COMPACTED) as consumer:
        first, second = await consumer.receive(WAIT_MS), await consumer.receive(WAIT_MS)
        await consumer.acknowledge(first)
    await cluster.topics.unload(TOPIC)
    await cluster.maintain()

    options = {**COMPACTED, "receiver_queue_size": 1, "negative_ack_redelivery_delay_ms": 0}
    consumer = await cluster.client.subscribe(TOPIC, "s", **options)
    await consumer.acknowledge(second.message_id)
    found = {}
    while len(found.keys() - {"c"}) < 3:
        message = await consumer.receive(WAIT_MS)
        found[message.partition_key] = message
    consumer.negative_acknowledge(found["d"])
    again = await consumer.receive(WAIT_MS)
    await consumer.acknowledge_many([found["b"], found["e"], again])

    assert shown([found["b"], again, found["e"]]) == "b=2 d=1 e=2" and "a" not in found
    assert await backlog(cluster) == 0


async def test_a_failed_message_that_compaction_removes_leaves_no_backlog(cluster):
    await cluster.create(0)
    options = {**COMPACTED, "negative_ack_redelivery_delay_ms": 0}
    consumer = await cluster.client.subscribe(TOPIC, "s", **options)
    await publish(cluster, "a=1", "b=1 c=1", "a=2 b=2")
    old_a, old_b, *rest = [await consumer.receive(WAIT_MS) for _ in range(5)]
    await consumer.acknowledge_many(rest)
    await compact(cluster)

    consumer.negative_acknowledge(old_a)
    consumer.negative_acknowledge(old_b)

    async def is_consumed():
        return not await backlog(cluster)

    await eventually(is_consumed)


async def test_an_ordinary_consumer_has_no_backlog_of_deleted_messages(cluster):
    await publish(cluster, "a=1 b=1")
    await compact(cluster, trim=True)
    await publish(cluster, "c=1")

    consumer = await cluster.client.subscribe(TOPIC, "s", initial_position=InitialPosition.Earliest)

    assert shown(await consumed(consumer, 1)) == "c=1"
    assert await backlog(cluster) == 0


async def test_seeking_and_filters_work_on_compacted_messages(cluster):
    await publish(cluster, "a=1 b=1 c=1", tag="old", properties={"n": "1"}, time_to_live=3600)
    await asyncio.sleep(0.01)
    await publish(cluster, "d=1", "a=2 d=2", tag="new")
    _, b, _, removed, _, _ = await read_all(cluster)
    await compact(cluster, trim=True)

    reader = await cluster.client.create_reader(TOPIC, read_compacted=True)
    for where, expected in [
        (b.message_id, "b=1 c=1 a=2 d=2"),
        (removed.message_id, "a=2 d=2"),
        (removed.entry.appended_ms, "a=2 d=2"),
        (InitialPosition.Earliest, "b=1 c=1 a=2 d=2"),
    ]:
        await reader.seek(where)
        assert shown(await read(reader, len(expected.split()))) == expected
        assert not await reader.has_message_available()
    filtered = await cluster.client.subscribe(TOPIC, "s", tags="old", filter="n = 1", **COMPACTED)
    assert shown(await consumed(filtered, 2)) == "b=1 c=1"


async def test_the_policy_compacts_and_retention_waits_for_it(cluster):
    await cluster.create(0, "s")
    await set_policies(cluster, compaction_threshold_bytes=2_000)
    await publish(cluster, "a=1 a=2")
    await cluster.client.admin.subscriptions.clear_backlog(TOPIC, "s")
    await cluster.maintain()
    stats = await cluster.topics.stats(TOPIC)
    assert (stats.messages, stats.compaction.status) == (2, "NOT_RUN")
    held_by = (await cluster.topics.why_space(TOPIC)).ledgers[0].held_by
    assert "uncompacted" in [one.reason for one in held_by]

    await publish(cluster, "b=" + "1" * 2_000)
    await cluster.maintain()

    assert (await compacted(cluster)).messages == 2


async def test_retention_keeps_later_updates_of_a_topic_that_was_compacted_once(cluster):
    await cluster.create(0, "s")
    await publish(cluster, "a=1")
    await compact(cluster)
    await publish(cluster, "a=2")
    await cluster.client.admin.subscriptions.clear_backlog(TOPIC, "s")

    await cluster.maintain()

    assert shown(await read_all(cluster)) == "a=1 a=2"


async def test_a_failure_is_shown_and_the_next_owner_finishes_the_work(cluster, monkeypatch):
    await publish(cluster, "a=1 a=2")
    begin = CompactedStore.begin

    async def refused(_store, _listed):
        raise NotEnoughBookies("there are none")

    async def endless(store, listed):
        await begin(store, listed)
        await asyncio.Event().wait()

    async def has_failed():
        return (await cluster.topics.stats(TOPIC)).compaction.last_error == "there are none"

    async def has_begun():
        return owned(cluster).log.managed.record.compaction.unfinished is not None

    monkeypatch.setattr(CompactedStore, "begin", refused)
    await cluster.topics.compact(TOPIC)
    await eventually(has_failed)
    assert "compaction_failing" in [one.code for one in await cluster.client.admin.diagnose(TOPIC)]
    monkeypatch.setattr(CompactedStore, "begin", endless)
    await cluster.maintain()
    await eventually(has_begun)
    monkeypatch.undo()
    await cluster.topics.unload(TOPIC)

    assert (await compacted(cluster)).messages == 1
    assert not await stray_ledgers(cluster)


async def test_a_lost_run_is_reported_and_does_not_stop_ordinary_consumers(cluster, monkeypatch):
    await publish(cluster, "a=1")
    await compact(cluster, trim=True)
    await cluster.topics.unload(TOPIC)
    await publish(cluster, "b=1")

    async def lost(_store, ledger_id, _block):
        raise LedgerNotFound(f"ledger {ledger_id} does not exist")

    monkeypatch.setattr(CompactedStore, "read", lost)

    with pytest.raises(MagnetarError, match=r"compacted messages of .* are lost"):
        await owned(cluster).open_consumer(
            OpenConsumer(
                TOPIC,
                "",
                initial_position=api.InitialPosition.EARLIEST,
                durable=False,
                read_compacted=True,
            ),
            print,
            print,
        )
    consumer = await cluster.client.subscribe(TOPIC, "s", initial_position=InitialPosition.Earliest)
    assert shown(await consumed(consumer, 1)) == "b=1"
    await cluster.topics.truncate(TOPIC)
    assert await read_all(cluster) == []


async def test_an_operator_rewinds_an_unused_subscription_to_the_compacted_messages(cluster):
    await cluster.create(0, "s")
    await publish(cluster, "a=1 b=1 a=2")
    await cluster.client.admin.subscriptions.clear_backlog(TOPIC, "s")
    await compact(cluster, trim=True)

    await cluster.client.admin.subscriptions.seek(TOPIC, "s", InitialPosition.Earliest)

    consumer = await cluster.client.subscribe(TOPIC, "s", read_compacted=True)
    assert shown(await consumed(consumer, 2)) == "b=1 a=2"


async def test_the_policy_reaches_a_topic_that_is_not_loaded(cluster):
    await publish(cluster, "a=1 a=2")
    await cluster.topics.unload(TOPIC)
    await cluster.client.admin.policies.set({"compaction_threshold_bytes": 1}, topic=TOPIC)
    topics = TopicRepository(cluster.machine.store.open_session())

    async def is_compacted():
        for node in cluster.nodes:
            await node.broker.topic_scanner.scan()
            for loaded in node.broker.registry.all():
                await loaded.maintain()
        return (await topics.peek(TOPIC)).compaction.run is not None

    await eventually(is_compacted)


async def test_truncating_and_deleting_remove_the_compacted_messages(cluster):
    await publish(cluster, "a=1")
    first_ledger = (await read_all(cluster))[0].message_id.ledger_id
    await cluster.maintain()
    await publish(cluster, "b=1 c=1 c=2")
    await compact(cluster, trim=True)
    await cluster.client.admin.subscriptions.create(TOPIC, "s", InitialPosition.Earliest)

    await owned(cluster).truncate(first_ledger)  # as prepared before the later messages came
    assert shown(await read_all(cluster)) == "b=1 c=2"
    await cluster.topics.truncate(TOPIC)
    assert await read_all(cluster) == [] and await backlog(cluster) == 0

    await publish(cluster, "d=1")
    await compact(cluster)
    assert shown(await read_all(cluster)) == "d=1"
    await cluster.topics.delete(TOPIC, force=True)
    assert not await stray_ledgers(cluster)


async def test_a_resized_topic_keeps_the_order_and_the_tombstones_of_moved_keys(cluster):
    await cluster.create(1)
    await set_policies(cluster, tombstone_retention_ms=0, compaction_threshold_bytes=1 << 40)
    expected = {}
    for size, step in ((4, 1), (2, 2), (3, 3), (2, 5)):
        values = {f"k{n}": "" if (n + step) % 4 == 0 else f"{step}" for n in range(0, 40, step)}
        expected.update(values)
        await publish(cluster, " ".join(map("=".join, values.items())))
        await cluster.resize(size)
        await compact(cluster, trim=True)
    expected = {key: value.encode() for key, value in expected.items() if value}

    async with cluster.client.create_table_view(TOPIC) as view:
        assert dict(view) == expected
    assert "compacted messages" in (await cluster.topics.stats(partition(3))).draining
    count = (await compacted(cluster)).messages
    consumer = await cluster.client.subscribe(TOPIC, "s", **COMPACTED)
    latest = {one.partition_key: one.data for one in await consumed(consumer, count)}
    assert {key: value for key, value in latest.items() if value} == expected


async def test_compacted_reads_are_refused_where_they_cannot_work(cluster):
    client, failover = cluster.client, ConsumerType.Failover
    await client.subscribe(TOPIC, "s", consumer_type=failover, read_compacted=True)
    with pytest.raises(ConsumerBusy, match="read_compacted=True"):
        await client.subscribe(TOPIC, "s", consumer_type=failover)
    with pytest.raises(InvalidArgument, match="exclusive or failover"):
        await client.subscribe(TOPIC, "t", consumer_type=ConsumerType.Shared, read_compacted=True)
    shared = OpenConsumer(TOPIC, "t", SubscriptionKind.SHARED, read_compacted=True)
    node = next(one for one in cluster.nodes if one.broker.registry.get(TOPIC))
    with pytest.raises(InvalidArgument, match="exclusive or failover"):
        await node.broker.open_consumer(SYSTEM, shared, print, print)
    assert await client.admin.subscriptions.list(TOPIC) == ("s",)

    memory = "non-persistent://public/default/m"
    await client.create_producer(memory)
    with pytest.raises(InvalidArgument, match="needs a persistent topic"):
        await client.create_reader(memory, read_compacted=True)
    with pytest.raises(NotSupported, match="not persistent"):
        await cluster.topics.compact(memory)


async def test_an_empty_or_wholly_deleted_topic_has_nothing_to_read(cluster):
    await cluster.create(0)
    assert (await compact(cluster)).messages == 0
    await publish(cluster, "a=1 a=")
    await compact(cluster)

    reader = await cluster.client.create_reader(TOPIC, read_compacted=True)

    assert await rest_of(reader) == []
    await publish(cluster, "b=1")
    assert shown(await rest_of(reader)) == "b=1"
