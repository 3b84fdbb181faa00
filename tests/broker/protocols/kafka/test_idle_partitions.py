"""A fetch does not read the partitions that have not changed, but notices every change."""

from dataclasses import replace

import pytest

from broker.protocols.kafka import codec
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import records, topics
from broker.topic.fetching.fetcher import Fetcher
from tests.broker.protocols.kafka.raw import connected
from tests.sim.kafka import wire
from tests.sim.kafka.wire import batch
from tests.support.waiting import eventually


@pytest.fixture
async def idle(raw):
    """A connection that has fetched `t` at its end, the offset 2."""
    await raw.produce("t", batch(b"a", b"b"))
    assert (await raw.fetch("t", 2)).high_watermark == 2
    return raw


@pytest.mark.parametrize("version", [4, 11, 12])
async def test_only_a_changed_partition_is_read_in_any_order(raw, monkeypatch, version):
    await raw.create("wide", 5)
    request = wire.fetch("wide", [0] * 5)
    await raw.call(request, version)
    await raw.produce("wide", batch(b"a"), 3)
    reads = []
    read = Fetcher.read
    monkeypatch.setattr(Fetcher, "read", lambda *given: reads.append(given) or read(*given))
    request.topics[0].partitions.reverse()

    results = (await raw.call(request, version)).topics[0].partitions

    assert [result.index for result in results] == [4, 3, 2, 1, 0]
    assert [result.high_watermark for result in results] == [0, 1, 0, 0, 0]
    assert wire.values_in(results[1].records) == {0: b"a"}
    assert len(reads) == 1


async def test_an_idle_partition_wakes_a_waiting_fetch(node, idle, loaded):
    idle.send(wire.fetch("t", [2], wait_ms=60_000))
    await eventually(lambda: loaded().fetcher.waiting)
    async with connected(node.kafka_address) as producer:
        await producer.produce("t", batch(b"c"))

    assert wire.values_in((await idle.receive()).topics[0].partitions[0].records) == {2: b"c"}


async def test_an_idle_partition_is_not_unloaded(idle, loaded):
    loaded().last_used_s = 0

    await idle.fetch("t", 2)

    assert loaded().last_used_s > 0


async def test_another_version_or_offset_gets_its_own_result(idle):
    (result,) = (await idle.call(wire.fetch("t", [2]), 4)).topics[0].partitions
    assert (result.high_watermark, bytes(result.records)) == (2, b"")
    (result,) = (await idle.call(wire.fetch("t", [0]), 4)).topics[0].partitions
    assert wire.values_in(result.records) == {0: b"a", 1: b"b"}


async def test_deleted_records_and_ledgers_move_the_start(idle, sdk):
    await idle.trim("t", 1)
    assert (await idle.fetch("t", 2)).start_offset == 1
    await sdk.admin.topics.truncate("t")
    assert (await idle.fetch("t", 2)).start_offset == 2


async def test_an_unloaded_partition_is_loaded_again(idle, sdk):
    await sdk.admin.topics.unload("t")
    await idle.produce("t", batch(b"c"))

    assert wire.values_in((await idle.fetch("t", 2)).records) == {2: b"c"}


async def test_a_topic_that_is_created_again_has_its_own_offsets(idle):
    await idle.call(topics.DeleteTopicsRequest(names=["t"]), 5)
    assert not (await idle.create("t")).error

    assert (await idle.fetch("t", 2)).error == KafkaCode.OFFSET_OUT_OF_RANGE


async def test_a_commit_and_the_isolation_level_are_noticed(idle, sdk):
    async def committed():
        request = replace(wire.fetch("t", [2]), isolation_level=1)
        return wire.values_in((await idle.call(request)).topics[0].partitions[0].records)

    producer = await sdk.create_producer("t")
    async with sdk.transaction() as transaction:
        await producer.send(b"c", transaction=transaction)
        assert await committed() == {}
        assert wire.values_in((await idle.fetch("t", 2)).records) == {2: b"c"}
        assert await committed() == {}

    assert await committed() == {2: b"c"}


def test_partitions_with_tagged_fields_are_decoded():
    topic = wire.fetch("t", [7, 8]).topics[0]
    parts = []
    codec.encode(topic, 12, True, parts)
    parts[parts.index(b"\0")] = b"\1\5\2ab"

    assert codec.decode(records.FetchTopic, 12, True, codec.KafkaReader(b"".join(parts))) == topic
