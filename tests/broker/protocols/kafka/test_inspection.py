"""The calls with which tools look at the cluster, its partitions and their producers."""

from random import Random

import pytest
from kafka.record import MemoryRecords

from broker.protocols.kafka.codec import NOT_PROVIDED
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.fetch import MAX_TIMESTAMP
from broker.protocols.kafka.messages import cluster, inspection, maintenance, records
from broker.topic.fetching.fetcher import Fetcher
from tests.broker.protocols.kafka.admin_requests import producers, sizes
from tests.broker.protocols.kafka.conftest import KAFKA
from tests.broker.protocols.kafka.raw import connected
from tests.broker.protocols.kafka.transacting import Producer
from tests.sim.kafka.wire import TIME_MS, batch
from tests.support.waiting import eventually

DAY_MS = 86_400_000


def timed(*times_ms: int, key: bytes | None = None) -> bytes:
    return batch(*((one, key, b"value", ()) for one in times_ms))


async def highest(raw, topic: str = "t", committed: bool = False) -> tuple[int, int]:
    wanted = records.ListTopic(topic, [records.ListPartition(timestamp_ms=MAX_TIMESTAMP)])
    response = await raw.call(records.ListOffsetsRequest(-1, committed, [wanted]))
    [found] = response.topics[0].partitions
    assert not found.error
    return found.offset, found.timestamp_ms


@pytest.mark.parametrize("seed", range(3))
async def test_the_highest_timestamp_is_that_of_the_records_that_remain(raw, sdk, loaded, seed):
    random = Random(seed)
    times_ms = [TIME_MS + random.randrange(12) + (seed - 1) * n // 3 for n in range(30)]
    assert await highest(raw) == (-1, -1)
    for first in range(0, 30, 3):
        await raw.produce("t", timed(*times_ms[first : first + 3]))
        if random.random() < 0.5:
            await loaded().write_checkpoint()

    for start in range(30):
        await raw.trim("t", start)
        if start == 7:
            await sdk.admin.topics.unload("t")
        elif start == 17:
            loaded().abandon()
        time_ms = max(times_ms[start:])
        assert await highest(raw) == (times_ms.index(time_ms, start), time_ms)
    await raw.trim("t", 30)
    assert await highest(raw) == (-1, -1)


async def test_the_highest_timestamp_is_not_that_of_a_replaced_record(raw, sdk, loaded):
    await raw.create("c", 1, {"cleanup.policy": "compact"})
    for time_ms, key in ((9, b"a"), (5, b"b"), (3, b"a")):
        await raw.produce("c", timed(TIME_MS + time_ms, key=key))

    await sdk.admin.topics.compact("c")
    await eventually(lambda: loaded("c-partition-0").log.compacted_run is not None)

    assert await highest(raw, "c") == (1, TIME_MS + 5)


@pytest.mark.parametrize("time_ms", [0, -1])
async def test_a_record_without_a_timestamp_does_not_get_that_of_its_batch(
    raw, sdk, loaded, time_ms
):
    await raw.create("c", 1, {"cleanup.policy": "compact"})
    keyed = (time_ms, b"a"), (5, b"b"), (9, b"b")
    await raw.produce("c", batch(*((*one, bytes(500), ()) for one in keyed)))
    assert (await highest(raw, "c"), (await raw.offset("c", 3)).offset) == ((2, 9), 1)

    await sdk.admin.topics.compact("c")
    await eventually(lambda: loaded("c-partition-0").log.compacted_run is not None)

    assert (await highest(raw, "c"), (await raw.offset("c", 3)).offset) == ((2, 9), 2)
    fetched = MemoryRecords(bytes((await raw.fetch("c")).records)).next_batch()
    assert [one.timestamp for one in fetched] == [time_ms, 9]


async def test_the_highest_timestamp_is_not_that_of_an_expired_record(raw, sdk, loaded):
    await sdk.admin.policies.set({"max_ledger_entries": 1, "retention_bytes": 1_500}, topic="t")
    await raw.produce("t", batch((TIME_MS + 9, None, bytes(5_000), ())))
    for time_ms in (5, 3):
        await raw.produce("t", batch((TIME_MS + time_ms, None, bytes(2_000 * (time_ms == 5)), ())))
    await loaded().maintain()
    start = (await raw.offset("t", -2)).offset

    assert start and await highest(raw) == (start, TIME_MS + (9, 5, 3)[start])


async def test_an_aborted_highest_timestamp_causes_no_scan_of_the_log(raw, loaded, monkeypatch):
    for number in range(40):
        await raw.produce("t", timed(TIME_MS - 40 + number))
        await loaded().write_checkpoint()
    producer = await Producer.start(raw)
    await producer.send(b"open")
    assert (await highest(raw), await highest(raw, "t", True)) == ((40, TIME_MS), (-1, -1))
    await producer.end(False)
    await eventually(lambda: not loaded().log.transactions.open)
    offsets, read = [], Fetcher.read
    monkeypatch.setattr(Fetcher, "read", lambda *given: offsets.append(given[1]) or read(*given))

    assert await highest(raw) == await highest(raw, "t", True) == (40, TIME_MS)  # as in Kafka
    assert min(offsets) > 20


async def test_the_highest_timestamp_is_found_among_the_messages_of_the_sdk(raw, sdk):
    producer = await sdk.create_producer("t")
    for time_ms in (100, 300, 200):
        await producer.send(b"a", event_timestamp=time_ms)

    assert await highest(raw) == (1, 300)


@pytest.mark.parametrize(
    ("time_ms", "first_version", "offset"), [(-3, 7, 1), (-4, 8, 1), (-5, 9, -1), (-6, 11, -1)]
)
async def test_each_special_timestamp_needs_its_version(raw, time_ms, first_version, offset):
    await raw.produce("t", batch(b"a", b"b"))
    await raw.trim("t", 1)
    wanted = records.ListTopic("t", [records.ListPartition(timestamp_ms=time_ms)])

    older, found = [
        (await raw.call(records.ListOffsetsRequest(topics=[wanted]), one)).topics[0].partitions[0]
        for one in (first_version - 1, first_version)
    ]

    assert (older.error, found.error, found.offset) == (KafkaCode.UNSUPPORTED_VERSION, 0, offset)


async def test_producers_are_described_with_their_open_transactions_after_a_crash(raw, loaded):
    await raw.produce("t", batch(b"without an id"))
    await raw.produce("t", batch(b"a", b"b", producer_id=7, producer_epoch=2, base_sequence=0))
    producer = await Producer.start(raw)
    await producer.send(b"c")
    await producer.send(b"d")
    idempotent = inspection.ActiveProducer(7, 2, 1, TIME_MS)
    in_transaction = inspection.ActiveProducer(*producer.identity[1:], 1, TIME_MS, -1, 3)
    loaded().abandon()

    assert (await producers(raw)).producers == [in_transaction, idempotent]
    await producer.end(True)
    await eventually(lambda: not loaded().log.transactions.open)
    assert [one.transaction_start for one in (await producers(raw)).producers] == [-1, -1]
    assert [(await producers(raw, *key)).error for key in (("t", 1), ("u", 0), ("a b", 0))] == [
        *[KafkaCode.UNKNOWN_TOPIC_OR_PARTITION] * 2,
        KafkaCode.INVALID_TOPIC,
    ]


async def test_a_forgotten_producer_is_described_while_its_transaction_is_open(node, raw, loaded):
    async with connected(node.kafka_address) as earlier:
        await (producer := await Producer.start(earlier)).send(b"a")
    await eventually(lambda: not loaded().publishing.producers)
    assert loaded().state.sources.expire(node.broker.clock.wall_ms() + DAY_MS, 1)

    [found] = (await producers(raw)).producers

    assert (found.producer_id, found.transaction_start) == (producer.producer_id, 0)
    assert found.last_timestamp_ms > 0


async def test_sizes_are_known_without_loading_and_after_a_crash(raw, sdk, loaded):
    await raw.create("u", 2)
    await raw.produce("t", batch(bytes(10_000)))
    expected = {
        ("t", 0): (await sdk.admin.topics.stats("t")).storage_bytes,
        ("u", 0): 0,
        ("u", 1): 0,
    }
    assert expected["t", 0] > 10_000 and await sizes(raw) == expected

    loaded().abandon()
    assert await sizes(raw) == expected
    await sdk.admin.topics.unload("t")
    assert await sizes(raw) == expected

    assert loaded() is None and loaded("u-partition-0") is None
    wanted = [maintenance.TopicPartitions(one, [1, 2]) for one in ("u", "missing", "a b")]
    assert await sizes(raw, *wanted) == {("u", 1): 0}


async def test_each_partition_is_described_only_by_its_leader(made, node, raw):
    async with made.broker("b2", **KAFKA) as other, connected(other.kafka_address) as second:
        await eventually(lambda: len(node.broker.directory.all()) == 2)
        await raw.create("u", 12)
        wanted = maintenance.TopicPartitions("u", range(12))

        here, there = await sizes(raw, wanted), await sizes(second, wanted)

        assert here and there and sorted([*here, *there]) == [("u", x) for x in range(12)]
        assert (await producers(raw, *min(there))).error == KafkaCode.NOT_LEADER_OR_FOLLOWER


async def test_the_cluster_is_described_as_in_the_metadata(raw):
    metadata = await raw.call(cluster.MetadataRequest([]))
    [node] = metadata.brokers

    found = await raw.call(cluster.DescribeClusterRequest())

    assert found.brokers == [cluster.ClusterNode(node.node_id, node.host, node.port)]
    assert (found.cluster_id, found.controller) == (metadata.cluster_id, node.node_id)
    assert found.operations == NOT_PROVIDED
    assert [(await raw.call(cluster.DescribeClusterRequest(False, x))).error for x in (2, 3)] == [
        KafkaCode.MISMATCHED_ENDPOINT_TYPE,
        KafkaCode.UNSUPPORTED_ENDPOINT_TYPE,
    ]


@pytest.mark.parametrize("max_partitions", [1, 2, 3, 99])
@pytest.mark.parametrize("names", ["", "utsa"])
async def test_pages_have_each_partition_once(raw, names, max_partitions):
    await raw.create("a", 3)
    await raw.create("u", 2)
    request = cluster.DescribeTopicPartitionsRequest(
        [*map(cluster.TopicToDescribe, names)], max_partitions
    )
    found, missing = [], []

    for _ in range(6):
        response = await raw.call(request)
        page = [(x.name, one.index) for x in response.topics for one in x.partitions]
        assert 0 < len(page) <= max_partitions
        found += page
        missing += [one.name for one in response.topics if one.error]
        request.cursor = response.next_cursor
        if request.cursor is None:
            break

    assert found == [("a", 0), ("a", 1), ("a", 2), ("t", 0), ("u", 0), ("u", 1)]
    assert request.cursor is None and missing == ["s"] * bool(names)


async def test_topics_and_brokers_are_listed_as_having_configs(raw):
    async def listed(*kinds: int, version: int = 1):
        response = await raw.call(inspection.ListConfigResourcesRequest(kinds), version)
        return response.error or [one.name for one in response.resources]

    node = str((await raw.call(cluster.MetadataRequest([]))).controller)

    assert (await listed(), await listed(2), await listed(version=0)) == (["t", node], ["t"], [])
    assert await listed(2, 3) == KafkaCode.UNSUPPORTED_VERSION
