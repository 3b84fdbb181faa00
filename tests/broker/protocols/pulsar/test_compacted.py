"""Pulsar's Python client reads compacted topics."""

import random
import re
from urllib.request import urlopen

import pytest
from pulsar import CompressionType, MessageId

import magnetar
from tests.broker.protocols.pulsar.cluster import (
    BATCHED,
    EARLIEST,
    WAIT_MS,
    data,
    expect_nothing,
    received,
    send_batch,
)
from tests.broker.protocols.pulsar.compacting import compact, read_all
from tests.support.waiting import eventually_blocking

LATEST = [b"b1", b"d1", b"a2", b"c3"]


@pytest.fixture
def compacted(client, sdk, topic) -> str:
    """A topic whose batches have lost their first, middle and last messages."""
    producer = client.create_producer(topic, compression_type=CompressionType.LZ4, **BATCHED)
    send_batch(producer, [b"a1", b"b1", b"c1", b"d1", b"e1"], "abcde")
    send_batch(producer, [b"a2", b"c2"], "ac")
    send_batch(producer, [b"f1", b"c3", b"", b""], "fcef")
    producer.close()
    compact(sdk, topic)
    return topic


@pytest.mark.parametrize("cluster", ["plain"], indirect=True)
def test_metrics_show_the_sizes(cluster, sdk, compacted):
    def total(name: str) -> float:
        pages = (urlopen(f"http://{one.admin_address}/metrics").read() for one in cluster.nodes)
        pattern = rf"^magnetar_broker_{name} (\S+)$"
        return sum(float(re.search(pattern, one.decode(), re.MULTILINE)[1]) for one in pages)

    before = total("uncompacted_bytes")
    sdk.create_producer(compacted).send(b"later")
    state = sdk.admin.topics.stats(compacted).compaction

    assert total("uncompacted_bytes") - before == state.uncompacted_bytes > 0
    assert total("compacted_bytes") >= state.storage_bytes > 0
    assert total("compacting_topics") == total("compaction_failing_topics") == 0


def test_a_reader_gets_the_latest_values_with_their_ids(client, sdk, compacted):
    def ids(messages) -> dict:
        return {one.data(): str(one.message_id()) for one in messages}

    everything = read_all(client.create_reader(compacted, MessageId.earliest))
    found = read_all(client.create_reader(compacted, MessageId.earliest, is_read_compacted=True))

    assert data(found) == LATEST and len(everything) == 11
    assert ids(found).items() <= ids(everything).items()
    assert sorted(sdk.create_table_view(compacted).values()) == sorted(LATEST)


def test_a_reader_resumes_within_a_batch_and_then_gets_tombstones(client, compacted):
    third = read_all(client.create_reader(compacted, MessageId.earliest))[2].message_id()

    reader = client.create_reader(compacted, third, is_read_compacted=True)

    assert data(read_all(reader)) == [*LATEST[1:], b"", b""]


@pytest.mark.parametrize("way", ["each", "batch index", "cumulative"])
def test_a_consumer_acknowledges_what_is_left_of_each_batch(client, sdk, compacted, way):
    options = {"is_read_compacted": True, "batch_index_ack_enabled": way == "batch index"}
    consumer = client.subscribe(compacted, "s", **options, **EARLIEST)
    consumer.acknowledge(consumer.receive(WAIT_MS))
    consumer.close()
    consumer = client.subscribe(compacted, "s", **options, **EARLIEST)

    found = received(consumer, 4, acknowledge=way != "cumulative")
    if way == "cumulative":
        consumer.acknowledge_cumulative(found[-1])

    assert data(found) == LATEST
    expect_nothing(consumer)
    eventually_blocking(lambda: not sdk.admin.subscriptions.stats(compacted, "s").backlog_messages)


def test_a_table_view_of_pulsar_follows_a_compacted_topic(client, sdk, compacted):
    view = client.create_table_view(compacted)
    assert (len(view), view.get("c")) == (4, b"c3")

    with sdk.create_producer(compacted) as producer:
        producer.send(magnetar.TOMBSTONE, partition_key="c")

    eventually_blocking(lambda: len(view) == 3)
    view.close()


def test_a_topic_without_values_has_no_message_available(client, sdk, topic):
    def is_empty() -> bool:
        reader = client.create_reader(topic, MessageId.earliest, is_read_compacted=True)
        return not reader.has_message_available()

    assert is_empty()
    client.create_producer(topic).send(b"", partition_key="a")
    compact(sdk, topic)
    assert is_empty()


@pytest.mark.extended
def test_a_chunked_value_survives_and_its_tombstone_deletes_it(client, sdk, topic):
    sdk.admin.topics.create(topic)
    large = random.Random(1).randbytes(6 << 20)
    producer = client.create_producer(topic, chunking_enabled=True)
    for key, value in (("a", large), ("a", b""), ("b", b"1"), ("b", large)):
        producer.send(value, partition_key=key)

    compact(sdk, topic)

    assert dict(sdk.create_table_view(topic)) == {"b": large}
