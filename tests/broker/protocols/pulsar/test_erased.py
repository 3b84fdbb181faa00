"""Pulsar's Python client reads batches of which the maximum compaction lag has erased a part."""

from contextlib import closing

import pytest
from pulsar import ConsumerType, MessageId

from tests.broker.protocols.pulsar.cluster import (
    BATCHED,
    EARLIEST,
    WAIT_MS,
    data,
    received,
    send_batch,
)
from tests.broker.protocols.pulsar.compacting import compact, read_all
from tests.support.waiting import eventually_blocking

pytestmark = pytest.mark.parametrize("cluster", ["plain"], indirect=True)
LEFT = [b"b1", b"d1", b"a2", b"c2", b"e2"]


def erase(cluster, sdk, topic) -> None:
    def loaded():
        return next(filter(None, (one.broker.registry.get(topic) for one in cluster.nodes)))

    sdk.admin.policies.set({"compaction_max_lag_ms": 3_600_000}, topic=topic)
    eventually_blocking(lambda: loaded().policies.compaction_max_lag_ms)
    compact(sdk, topic)
    eventually_blocking(lambda: loaded().log.managed.record.compaction.erased_below)


@pytest.fixture
def published(client, topic) -> str:
    producer = client.create_producer(topic, **BATCHED)
    send_batch(producer, [b"a1", b"b1", b"c1", b"d1", b"e1"], "abcde")
    send_batch(producer, [b"a2", b"c2", b"e2"], "ace")
    producer.close()
    return topic


def test_a_reader_gets_what_is_left(cluster, client, sdk, published):
    erase(cluster, sdk, published)

    assert data(read_all(client.create_reader(published, MessageId.earliest))) == LEFT


@pytest.mark.parametrize("by_index", [False, True])
@pytest.mark.parametrize("kind", ["Exclusive", "Failover", "Shared", "KeyShared"])
def test_a_consumer_acknowledges_what_is_left(cluster, client, sdk, published, kind, by_index):
    erase(cluster, sdk, published)
    options = {"consumer_type": getattr(ConsumerType, kind), "batch_index_ack_enabled": by_index}
    consumer = client.subscribe(published, "s", **options, **EARLIEST)

    assert data(received(consumer, 5)) == LEFT

    consumer.close()
    assert not sdk.admin.subscriptions.stats(published, "s").backlog_messages


def test_an_index_of_a_renumbered_batch_acknowledges_no_other_message(
    cluster, client, sdk, published
):
    erase(cluster, sdk, published)
    options = {"batch_index_ack_enabled": True, **EARLIEST}
    with closing(client.subscribe(published, "s", **options)) as consumer:
        consumer.acknowledge(received(consumer, 2, acknowledge=False)[1])

    assert client.subscribe(published, "s", **options).receive(WAIT_MS).data() == b"b1"


def test_a_seek_to_an_id_from_before_the_erasure_skips_nothing(cluster, client, sdk, published):
    consumer = client.subscribe(published, "s", start_message_id_inclusive=True, **EARLIEST)
    second = received(consumer, 8)[1].message_id()
    erase(cluster, sdk, published)

    consumer.seek(second)

    assert data(received(consumer, 5)) == LEFT
