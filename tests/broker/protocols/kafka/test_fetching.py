"""Fetching by offset, finding offsets, and deleting records."""

import asyncio
from random import Random

import pytest
import zstandard
from kafka.record import MemoryRecords

import magnetar
from broker.cluster.ownership.ownership import OwnerDecision, Verdict
from broker.protocols.kafka import fetch
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import topics
from broker.protocols.kafka.outbound import batch_of
from broker.topic.state.offset_state import MAX_MARKS, OffsetState
from ledger.writer_handle import LedgerWriterHandle
from magnetar.entry import kafka
from magnetar.errors import LedgerError
from tests.broker.protocols.kafka.conftest import KAFKA
from tests.broker.protocols.kafka.raw import connected
from tests.sim.kafka import wire
from tests.sim.kafka.wire import batch
from tests.support.waiting import eventually

LATEST, EARLIEST = -1, -2


def read_by_kafka_python(content: bytes) -> list:
    found, batches = [], MemoryRecords(bytes(content))
    while (one := batches.next_batch()) is not None:
        assert one.validate_crc()
        found += one
    return found


async def test_a_fetch_waits_for_any_of_its_partitions(node, raw, loaded):
    await raw.create("wide", 3)
    async with connected(node.kafka_address) as consumer:
        consumer.send(wire.fetch("wide", [0, 0, 0], wait_ms=60_000))
        await eventually(lambda: (one := loaded("wide-partition-2")) and one.in_use)

        await raw.produce("wide", batch(b"a"), 2)

        results = (await consumer.receive()).topics[0].partitions
    assert [wire.values_in(one.records) for one in results] == [{}, {}, {0: b"a"}]
    assert [one.high_watermark for one in results] == [0, 0, 1]


@pytest.mark.parametrize(
    ("max_bytes", "min_bytes", "batches"),
    [(2_500, 2_500, 2), (2_500, 1 << 20, 2), (1, 1 << 20, 1), (1 << 20, 5_000, 3)],
)
async def test_a_fetch_does_not_wait_once_a_partition_has_reached_its_limit(
    raw, monkeypatch, max_bytes, min_bytes, batches
):
    monkeypatch.setattr("broker.protocols.kafka.fetch.MAX_READ_BYTES", 4_000)
    await raw.create("two", 2)
    for _ in range(5):
        await raw.produce("two", batch(bytes(1_000)))

    response = await raw.call(wire.fetch("two", [0, 0], 60_000, max_bytes, min_bytes))

    assert len(wire.values_in(response.topics[0].partitions[0].records)) == batches


async def test_a_waiting_fetch_ends_when_its_partition_moves(raw, sdk, loaded):
    raw.send(wire.fetch("t", [0], wait_ms=60_000))
    await eventually(lambda: loaded() and loaded().in_use)

    await sdk.admin.topics.unload("t")

    assert (await raw.receive()).topics[0].partitions[0].error == KafkaCode.NOT_LEADER_OR_FOLLOWER
    assert not (await raw.fetch("t")).error


async def test_only_the_first_batch_may_exceed_the_limit(raw):
    await raw.create("wide", 2)
    for index in (0, 0, 1):
        await raw.produce("wide", batch(bytes(1_000)), index)

    results = (await raw.call(wire.fetch("wide", [0, 0], max_bytes=10))).topics[0].partitions

    assert [[*wire.values_in(one.records)] for one in results] == [[0], []]


async def test_every_offset_is_found_in_any_ledger_after_a_restart(raw, sdk):
    await sdk.admin.policies.set({"max_ledger_entries": 3}, topic="t")
    for first in range(0, 30, 3):
        await raw.produce("t", batch(*(b"%d" % n for n in range(first, first + 3))))
    await sdk.admin.topics.unload("t")

    for offset in Random(1).sample(range(30), 30):
        assert (
            wire.values_in((await raw.fetch("t", offset, max_bytes=1)).records)[offset]
            == b"%d" % offset
        )
    assert [(await raw.fetch("t", n)).error for n in (-1, 30, 31)] == [1, 0, 1]


async def test_a_deposed_owner_does_not_call_an_offset_out_of_range(
    made, node, raw, loaded, monkeypatch
):
    monkeypatch.setattr(LedgerWriterHandle, "_record_may_have_changed", lambda _self: None)
    await raw.produce("t", batch(b"a"))
    await loaded().write_checkpoint()
    node.broker.parts.takeovers.stop()  # so that it does not learn of the next owner
    taking = OwnerDecision(Verdict.HERE, former=loaded().log.managed.owner)
    async with made.broker("b2", **KAFKA) as other, connected(other.kafka_address) as there:
        await other.broker.registry.obtain(loaded().name, taking)
        await there.produce("t", batch(b"b"))

        assert (await raw.fetch("t", 2)).error in (6, KafkaCode.KAFKA_STORAGE_ERROR)


@pytest.mark.parametrize(("version", "compression"), [(9, 0), (10, 4)])
async def test_only_a_fetch_that_knows_zstd_gets_it(raw, version, compression):
    sent = [(7, b"k", b"a" * 99, [(b"h", b"1"), (b"h", None)]), (5, None, None, [])]
    await raw.produce("t", batch(*sent, compress=zstandard.compress, attributes=4))

    [found] = (await raw.call(wire.fetch("t", [0]), version)).topics[0].partitions

    assert kafka.header_of(found.records).attributes & kafka.COMPRESSION == compression
    assert [
        (x.timestamp, x.key, x.value, x.headers) for x in read_by_kafka_python(found.records)
    ] == [
        (7, b"k", b"a" * 99, [("h", b"1"), ("h", None)]),
        (5, None, None, []),
    ]


@pytest.mark.parametrize(
    ("version", "code"), [(5, KafkaCode.NOT_LEADER_OR_FOLLOWER), (6, KafkaCode.KAFKA_STORAGE_ERROR)]
)
async def test_only_a_fetch_that_knows_the_storage_error_gets_it(raw, monkeypatch, version, code):
    async def fail(*_):
        raise LedgerError("no bookie responds")

    await raw.produce("t", batch(b"a"))
    monkeypatch.setattr(fetch.Fetcher, "read", fail)

    assert (await raw.call(wire.fetch("t", [0]), version)).topics[0].partitions[0].error == code


async def test_the_messages_of_the_sdk_are_converted(raw, sdk):
    producer = await sdk.create_producer("t", compression_type=magnetar.CompressionType.ZSTD)
    producer.send(b"a" * 99, partition_key="k", properties={"p": "é"}, tag="red", event_timestamp=7)
    producer.send(magnetar.TOMBSTONE, partition_key="k")
    await producer.flush()

    first, second = read_by_kafka_python((await raw.fetch("t")).records)

    assert (first.offset, first.key, first.value, first.timestamp) == (0, b"k", b"a" * 99, 7)
    assert first.headers == [("p", "é".encode()), ("magnetar.tag", b"red")]
    assert (second.offset, second.value, second.headers) == (1, None, [])
    assert second.timestamp > wire.TIME_MS


async def test_a_delayed_message_wakes_a_fetch_when_it_is_due(raw, sdk):
    await (await sdk.create_producer("t")).send(b"later", deliver_after=0.05)

    assert wire.values_in((await raw.fetch("t", wait_ms=30_000)).records) == {0: b"later"}


@pytest.mark.parametrize("restart", ["none", "unload", "crash", "snapshot"])
async def test_a_time_finds_the_first_record_that_is_not_earlier(raw, sdk, loaded, restart):
    times_ms = [Random(n).randint(10 * n, 10 * n + 99) for n in range(40)]
    for first in range(0, 40, 4):
        await raw.produce(
            "t", batch(*((one, None, b"", ()) for one in times_ms[first : first + 4]))
        )
        if first % 12 == 4:
            await loaded().write_checkpoint()
    if restart == "unload":
        await sdk.admin.topics.unload("t")
    elif restart == "snapshot":
        await loaded().state.compact()
    if restart in ("crash", "snapshot"):
        loaded().abandon()

    for time_ms in range(0, 520, 13):
        later = [(n, one) for n, one in enumerate(times_ms) if one >= time_ms]
        found = await raw.offset("t", time_ms)
        assert (found.offset, found.timestamp_ms) == (*later, (-1, -1))[0]
    assert loaded().log.offsets.search_from(400) > 0


async def test_a_time_is_found_in_a_topic_that_only_the_sdk_has_written(raw, sdk):
    producer = await sdk.create_producer("t")
    await producer.send(b"a")
    await asyncio.sleep(0.003)
    await producer.send(b"b")
    second = read_by_kafka_python((await raw.fetch("t", 1)).records)[0]

    assert (await raw.offset("t", second.timestamp)).offset == 1
    assert (await raw.offset("t", 1 << 60)).offset == -1


def test_the_index_of_times_is_bounded_and_stays_even():
    state = OffsetState()
    state.is_indexed = True
    for ordinal in range(1, 50_001):
        state.latest_ms = ordinal
        state.mark(ordinal)

    assert len([*state.snapshot(50_000)]) <= MAX_MARKS
    assert all(0 < time_ms - state.search_from(time_ms) < 300 for time_ms in range(1, 50_000, 97))


async def test_deleted_records_stay_deleted_and_their_ledgers_are_freed(raw, sdk, loaded):
    await sdk.admin.policies.set({"max_ledger_entries": 1}, topic="t")
    for _ in range(3):
        await raw.produce("t", batch(b"a", b"b"))

    assert [(await raw.trim("t", n)).start_offset for n in (3, 1)] == [3, 3]
    assert (await raw.trim("t", 7)).error == KafkaCode.OFFSET_OUT_OF_RANGE
    await loaded().maintain()
    assert loaded().log.managed.entries == 2
    await loaded().state.compact()
    loaded().abandon()

    assert [(await raw.offset("t", one)).offset for one in (EARLIEST, LATEST, 0)] == [3, 6, 3]
    assert [(await raw.fetch("t", n)).error for n in (2, 3)] == [KafkaCode.OFFSET_OUT_OF_RANGE, 0]


async def test_a_subscription_keeps_the_records_that_were_deleted_for_kafka(raw, sdk, loaded):
    await sdk.admin.policies.set({"max_ledger_entries": 1}, topic="t")
    await sdk.admin.subscriptions.create("t", "s")
    for value in (b"a", b"b"):
        await raw.produce("t", batch(value))

    await raw.trim("t", LATEST)
    await loaded().maintain()

    assert (await (await sdk.subscribe("t", "s")).receive(30_000)).data == b"a"


async def test_offsets_continue_after_a_truncation(raw, sdk):
    await raw.produce("t", batch(b"a", b"b"))
    await raw.fetch("t")
    await sdk.admin.topics.truncate("t")

    assert [(await raw.offset("t", one)).offset for one in (EARLIEST, LATEST)] == [2, 2]
    assert (await raw.fetch("t", 0)).error == KafkaCode.OFFSET_OUT_OF_RANGE
    await raw.produce("t", batch(b"c"))
    assert await raw.values("t", 2) == {2: b"c"}


@pytest.mark.parametrize(
    ("policy", "expected"), [("compact", [1, 3, 4, 5]), ("delete", [0, 1, 2, 3, 4, 5])]
)
async def test_only_a_compacted_topic_hides_replaced_records(raw, sdk, loaded, policy, expected):
    await raw.create("c", 1, {"cleanup.policy": policy})
    for pairs in ([(b"a", b"1"), (b"b", b"1")], [(b"c", b"1")], [(b"a", b"2"), (b"c", None)]):
        await raw.produce("c", batch(*((1, key, value, ()) for key, value in pairs)))
    await sdk.admin.topics.compact("c")
    await eventually(lambda: loaded("c-partition-0").log.compacted_run is not None)
    await raw.produce("c", batch((1, b"a", b"3", ())))

    found = []
    for _ in range(6):
        found += read_by_kafka_python(
            (await raw.fetch("c", found[-1].offset + 1 if found else 0)).records
        )

    assert [one.offset for one in found] == expected
    assert [(one.key, one.value) for one in found[-3:]] == [
        (b"a", b"2"),
        (b"c", None),
        (b"a", b"3"),
    ]
    assert (await raw.trim("c", 1)).error == (
        KafkaCode.POLICY_VIOLATION if policy == "compact" else 0
    )


async def test_the_dispatch_rate_makes_a_fetch_empty(raw, sdk):
    await sdk.admin.policies.set({"dispatch_rate_bytes": 1}, topic="t")
    for _ in range(2):
        await raw.produce("t", batch(bytes(1_000)))

    assert (await raw.fetch("t", max_bytes=1)).records
    throttled = await raw.fetch("t", 1, wait_ms=10)
    assert (throttled.error, throttled.records, throttled.high_watermark) == (0, b"", 2)
    assert (await sdk.admin.topics.stats("t")).outgoing.messages == 1


@pytest.mark.parametrize("rate", [{"dispatch_rate_messages": 3}, {"dispatch_rate_bytes": 3_600}])
async def test_a_fetch_gets_no_more_batches_than_the_dispatch_rate_allows(raw, sdk, rate):
    await sdk.admin.policies.set(rate | {"dispatch_rate_period_s": 86_400}, topic="t")
    for _ in range(10):
        await raw.produce("t", batch(bytes(1_000)))

    await raw.fetch("t")

    assert (await sdk.admin.topics.stats("t")).outgoing.messages == 3


async def test_compacted_records_free_their_log_and_outlast_the_policy(raw, sdk, loaded):
    await raw.create("c", 1, {"cleanup.policy": "compact", "retention.ms": "-1"})
    await sdk.admin.policies.set({"max_ledger_entries": 1}, topic="c")
    for key in (b"a", b"b", b"b"):
        await raw.produce("c", batch((1, key, b"old", ())))
    await sdk.admin.topics.compact("c")
    topic = loaded("c-partition-0")
    await eventually(lambda: topic.log.compacted_run is not None)
    await topic.maintain()
    assert topic.log.managed.entries <= 1

    changes = topics.ConfigChanges(2, "c", [topics.ConfigChange("cleanup.policy", 0, "delete")])
    await raw.call(topics.IncrementalAlterConfigsRequest([changes]))
    await eventually(lambda: not topic.compactor.has_policy)
    for _ in range(2):
        await raw.produce("c", batch((1, b"a", b"new", ())))
    await sdk.admin.topics.compact("c")
    await eventually(lambda: topic.log.compacted_run.horizon == 5)

    assert topic.policies.retention_minutes == -1
    assert await raw.values("c") == {2: b"old", 3: b"new", 4: b"new"}


async def test_a_full_response_converts_no_further_partition(raw, sdk, monkeypatch):
    await (await sdk.create_producer("t")).send(bytes(1_000))
    converted = []
    monkeypatch.setattr(
        fetch, "batch_of", lambda *given: converted.append(given) or batch_of(*given)
    )
    request = wire.fetch("t", [0])
    request.max_bytes, request.topics = 1_500, request.topics * 50

    await raw.call(request)

    assert len(converted) == 2


async def test_a_fetch_reports_a_throttle_time_only_if_all_its_partitions_wait(raw, sdk):
    await raw.create("free")
    await sdk.admin.policies.set({"dispatch_rate_bytes": 1}, topic="t")
    await raw.produce("t", batch(bytes(1_000)))
    limited, mixed = wire.fetch("t", [0]), wire.fetch("t", [0])
    mixed.topics = [*mixed.topics, *wire.fetch("free", [0]).topics]

    assert [(await raw.call(one)).throttle_ms for one in (limited, mixed)] == [1_000, 0]


async def test_only_an_incremental_fetch_needs_its_session(raw):
    await raw.create("t")
    await raw.produce("t", batch(b"a"))
    request = wire.fetch("t", [0])
    request.session_id = 4711

    for epoch in (0, -1):
        request.session_epoch = epoch
        response = await raw.call(request)
        assert (response.error, response.session_id) == (KafkaCode.NONE, 0)
        assert wire.values_in(response.topics[0].partitions[0].records) == {0: b"a"}
    request.session_epoch = 1
    assert (await raw.call(request)).error == KafkaCode.FETCH_SESSION_ID_NOT_FOUND
