"""Transactional producers, request by request."""

from dataclasses import replace
from itertools import count

import pytest

from broker.api.internal_topics import TRANSACTION_TOPICS
from broker.features.groups.coordinator import topic_of
from broker.features.transactions.transactional_ids import MAX_EPOCH
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import records, topics
from broker.protocols.kafka.messages import transactions as txn
from magnetar import InitialPosition
from magnetar.entry import kafka
from tests.broker.access.guarded import get
from tests.broker.protocols.kafka.raw import connected
from tests.broker.protocols.kafka.transacting import (
    Producer,
    abandon_all,
    committed_values,
    stable_offset,
)
from tests.sim.kafka import wire
from tests.support.waiting import eventually


async def test_read_committed_ends_at_the_first_open_transaction_and_skips_aborted_records(
    raw, sdk
):
    consumer = await sdk.subscribe("t", "s", initial_position=InitialPosition.Earliest)
    first, second = await Producer.start(raw), await Producer.start(raw, "other")
    await raw.produce("t", wire.batch(b"before"))
    await first.send(b"x", b"y")
    await second.send(b"kept")
    assert not await second.end(True)
    latest = records.ListTopic("t", [records.ListPartition(timestamp_ms=-1)])

    assert await committed_values(raw) == ([b"before"], 1)
    assert len(await raw.values("t")) == 4
    listed = await raw.call(records.ListOffsetsRequest(isolation_level=1, topics=[latest]))
    assert listed.topics[0].partitions[0].offset == 1
    assert not await first.end(False)
    assert await committed_values(raw) == ([b"before", b"kept"], 4)
    assert [(await consumer.receive()).data for _ in range(2)] == [b"before", b"kept"]


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
async def test_of_two_transactions_the_one_with_the_later_offset_counts(
    node, raw, order, monkeypatch
):
    producers = [await Producer.start(raw, name) for name in ("first", "second")]
    await raw.produce("t", wire.batch(b"a", b"b"))
    for offset, producer in enumerate(producers, 1):
        assert not await producer.commit_offset(offset)
    times_ms = count(node.broker.clock.wall_ms() + 1)
    monkeypatch.setattr(type(node.broker.clock), "wall_ms", lambda _: next(times_ms))

    for index in order:
        assert not await producers[index].end(True)

    assert await stable_offset(raw) == (0, 2)


@pytest.mark.parametrize("compacts", [False, True])
async def test_an_aborted_batch_becomes_a_marker_at_its_last_offset(raw, sdk, compacts):
    await raw.create("c", configs={"cleanup.policy": "compact"})
    producer = await Producer.start(raw)
    await producer.add("c")
    assert not await producer.produce(*[(1, b"key", b"secret", ())] * 3, topic="c")
    await producer.end(False)
    if compacts:
        await sdk.admin.topics.compact("c")
        await eventually(lambda: _is_compacted(sdk, "c-partition-0"))

    for offset in range(3):
        request = wire.fetch("c", [offset])
        request.isolation_level = 1
        content = (await raw.call(request)).topics[0].partitions[0].records
        marker = kafka.header_of(content)
        assert (marker.base_offset, marker.last_offset_delta, marker.records) == (2, 0, 1)
        assert marker.attributes & kafka.CONTROL and b"secret" not in bytes(content)
    assert (await raw.offset("c", 0)).offset == (-1 if compacts else 0)


async def _is_compacted(sdk, topic: str) -> bool:
    return (await sdk.admin.topics.stats(topic)).compaction.status == "SUCCESS"


async def test_the_last_stable_offset_is_never_before_the_start(raw):
    producer = await Producer.start(raw)
    await producer.send(b"a", b"b")
    await raw.trim("t", 1)

    assert await committed_values(raw, 1) == ([], 1)
    await producer.end(False)
    assert await committed_values(raw, 1) == ([], 2)


@pytest.mark.parametrize("moves", [False, True])
async def test_a_batch_is_a_duplicate_only_within_its_transaction(node, raw, moves):
    producer = await Producer.start(raw)
    await producer.send(b"x")
    abandon_all(node) if moves else None
    assert not await replace(producer, sequence=0).produce(b"x")
    await producer.end(False)
    producer.sequence = 0

    assert await producer.produce(b"y") == KafkaCode.INVALID_PRODUCER_EPOCH
    await producer.add()
    assert await producer.produce(b"y") == KafkaCode.OUT_OF_ORDER_SEQUENCE_NUMBER


async def test_a_commit_wakes_a_waiting_fetch(node, raw, loaded):
    producer = await Producer.start(raw)
    await producer.send(b"a")
    async with connected(node.kafka_address) as reader:
        request = wire.fetch("t", [0], wait_ms=60_000)
        request.isolation_level = 1
        reader.send(request)
        await eventually(lambda: loaded().fetcher is not None and loaded().fetcher.waiting)
        await producer.end(True)

        assert wire.values_in((await reader.receive()).topics[0].partitions[0].records) == {0: b"a"}


@pytest.mark.parametrize("moves", [False, True])
async def test_a_new_instance_fences_the_old_one_and_aborts_its_transaction(node, raw, moves):
    old = await Producer.start(raw)
    await old.send(b"x")
    await old.commit_offset(5)
    abandon_all(node) if moves else None

    new = await Producer.start(raw)

    assert (new.producer_id, new.epoch) == (old.producer_id, old.epoch + 1)
    assert await old.produce(b"y") == await old.add(version=1) == KafkaCode.INVALID_PRODUCER_EPOCH
    assert await old.add() == await old.end(True) == KafkaCode.PRODUCER_FENCED
    again = records.InitProducerIdRequest("id", 1_000, *old.identity[1:])
    assert (await raw.call(again)).error == KafkaCode.PRODUCER_FENCED
    await new.send(b"a")
    assert await old.produce(b"z") == KafkaCode.INVALID_PRODUCER_EPOCH
    await new.end(True)
    assert (await committed_values(raw), await stable_offset(raw)) == (([b"a"], 2), (0, -1))


async def test_a_timeout_fences_the_producer_until_it_asks_for_a_new_epoch(node, raw):
    producer = await Producer.start(raw, timeout_ms=1)
    await producer.add()
    await eventually(lambda: node.broker.parts.transactions.counters.timed_out)

    assert await producer.add() == await producer.end(True) == KafkaCode.PRODUCER_FENCED
    again = await Producer.start(raw, known=producer.identity[1:])
    await again.send(b"a")
    assert not await again.end(True)
    assert await committed_values(raw) == ([b"a"], 1)


async def test_a_batch_outside_its_transaction_is_refused(raw):
    producer = await Producer.start(raw)
    assert await producer.produce(b"early") == KafkaCode.INVALID_PRODUCER_EPOCH
    await producer.send(b"a")
    await producer.end(True)

    assert await producer.produce(b"late") == KafkaCode.INVALID_PRODUCER_EPOCH
    assert await committed_values(raw) == ([b"a"], 1)


async def test_requests_may_be_repeated_at_the_next_coordinator(node, raw):
    producer = await Producer.start(raw)
    assert await producer.end(True) == KafkaCode.INVALID_TXN_STATE
    await producer.send(b"a")
    assert not await producer.end(True)
    for topic in node.broker.registry.all():
        await topic.state.compact()
    abandon_all(node)

    assert [await producer.end(True), await producer.end(False)] == [0, KafkaCode.INVALID_TXN_STATE]
    epochs = [(await Producer.start(raw, known=producer.identity[1:])).epoch for _ in range(2)]
    assert epochs == [1, 1]


@pytest.mark.parametrize("commits", [True, False])
async def test_offsets_are_withheld_until_their_transaction_ends(node, raw, loaded, commits):
    member, producer = await raw.join_alone("g"), await Producer.start(raw)
    await raw.commit("g", "t", 1, *member)
    assert await producer.commit_offset(9, member[0] + 1, member[1]) == KafkaCode.ILLEGAL_GENERATION
    assert not await producer.commit_offset(2, *member)
    await loaded(topic_of("g")).state.compact()
    abandon_all(node)

    assert await stable_offset(raw) == (KafkaCode.UNSTABLE_OFFSET_COMMIT, -1)
    assert (await raw.committed("g", "t")).offset == 1
    await producer.end(commits)
    abandon_all(node)
    assert await stable_offset(raw) == (0, 2 if commits else 1)


async def test_a_missing_partition_adds_none(raw):
    producer = await Producer.start(raw)
    wanted = [records.TopicPartitions("t", [0, 1])]

    found = await raw.call(txn.AddPartitionsToTxnRequest(*producer.identity, wanted))

    assert {one.index: one.error for one in found.topics[0].partitions} == {0: 55, 1: 3}
    assert (await raw.call(txn.ListTransactionsRequest())).transactions[0].state == "Empty"


async def test_a_transaction_follows_growth_and_stays_out_of_a_topic_created_again(raw):
    producer = await Producer.start(raw)
    await producer.send(b"old")
    await raw.call(topics.DeleteTopicsRequest(names=["t"]), 5)
    await raw.create("t")

    assert await producer.produce(b"x") == KafkaCode.INVALID_PRODUCER_EPOCH
    await raw.call(topics.CreatePartitionsRequest([topics.Growth("t", 2)]))
    await eventually(lambda: _has_partitions(raw, 2))
    request = txn.AddPartitionsToTxnRequest(*producer.identity, [records.TopicPartitions("t", [1])])
    assert not (await raw.call(request)).topics[0].partitions[0].error
    assert not await producer.end(False)
    assert await committed_values(raw) == ([], 0)


async def _has_partitions(raw, count: int) -> bool:
    return len((await raw.metadata("t")).partitions) == count


async def test_tools_list_and_describe_transactions(raw):
    idle, busy = await Producer.start(raw, "idle"), await Producer.start(raw, "busy")
    await busy.send(b"a")

    listed = await raw.call(txn.ListTransactionsRequest(["Ongoing", "Odd"]))
    found = (await raw.call(txn.DescribeTransactionsRequest(["busy", "idle", "no"]))).transactions

    assert listed.transactions == [txn.ListedTransaction("busy", busy.producer_id, "Ongoing")]
    assert listed.unknown_states == ["Odd"]
    assert [(one.error, one.state) for one in found] == [(0, "Ongoing"), (0, "Empty"), (105, "")]
    assert (found[0].topics, found[1].producer_id) == (
        [records.TopicPartitions("t", [0])],
        idle.producer_id,
    )
    assert (await raw.metadata(TRANSACTION_TOPICS[0])).error == KafkaCode.INVALID_TOPIC


async def test_bad_ids_and_timeouts_are_refused(raw):
    requests = [("", 1), ("x" * 2_000, 1), ("id", 0), ("id", 10**9)]
    errors = [(await raw.call(records.InitProducerIdRequest(*one))).error for one in requests]

    assert errors == [KafkaCode.INVALID_REQUEST] * 2 + [KafkaCode.INVALID_TRANSACTION_TIMEOUT] * 2
    assert await Producer(raw, "id", 1, 0).add() == KafkaCode.INVALID_PRODUCER_ID_MAPPING


async def test_a_producer_gets_a_new_id_when_its_epochs_run_out(raw, monkeypatch):
    assert MAX_EPOCH + 1 < 0x7FFF
    monkeypatch.setattr("broker.features.transactions.transactional_ids.MAX_EPOCH", 0)
    old = await Producer.start(raw)
    await old.send(b"x")

    new = await Producer.start(raw)

    assert (new.producer_id != old.producer_id, new.epoch) == (True, 0)
    assert await old.end(True) == KafkaCode.INVALID_PRODUCER_ID_MAPPING
    assert await committed_values(raw) == ([], 1)


async def test_an_unused_id_expires(node, raw, monkeypatch):
    monkeypatch.setattr("broker.features.transactions.transactional_ids.EXPIRY_INTERVAL_S", 0)
    idle, busy = await Producer.start(raw, "idle"), await Producer.start(raw, "busy")
    await busy.add()
    later_ms = node.broker.clock.wall_ms() + 8 * 24 * 3_600_000
    monkeypatch.setattr(type(node.broker.clock), "wall_ms", lambda _: later_ms)

    for topic in node.broker.registry.all():
        await topic.maintain()

    assert [await idle.add(), await busy.add()] == [KafkaCode.INVALID_PRODUCER_ID_MAPPING, 0]


async def test_statistics_and_metrics_show_what_an_open_transaction_holds_back(node, raw, sdk):
    await sdk.admin.subscriptions.create("t", "s")
    producer = await Producer.start(raw)
    await producer.send(b"a", b"b")

    [subscription] = (await sdk.admin.topics.stats("t")).subscriptions
    [text] = [one.text for one in subscription.blocked if one.reason == "open_transaction"]
    assert "from offset 0 on" in text and "'id'" in text
    assert "magnetar_broker_unstable_messages 2" in (await get(node, "/metrics"))[1]
    await producer.end(True)
    found = (await get(node, "/metrics"))[1]
    assert "_unstable_messages 0" in found and "_transactions_committed_total 1" in found
