"""Guards against lost speed that count frames, commits and metadata requests, without a clock."""

import asyncio
from collections import Counter

import pytest

from bookie.server import _ServerLink
from ledger.quorum import Quorums
from magnetar.links.lookup_calls import LookupCalls
from magnetar.links.stream import Stream
from magnetar.receiving.collecting import AcknowledgementGrouper
from magnetar.wire import broker_pb2 as pb
from metadata.embedded.store import EmbeddedSession
from metadata.paths import NEXT_LEDGER
from tests.features.cluster import client_of
from tests.support.cluster import ClusterOnDisk

PARTITIONS = 100
KEYS = [f"key-{number}" for number in range(1_000)]


def is_only_receipts(frame):
    """Whether a client only answers the broker's pacing, which causes no work at a bookie."""
    return frame in {pb.MultiplexFrame(receipts=count).SerializeToString() for count in range(1, 9)}


@pytest.fixture
async def counted(tmp_path, monkeypatch):
    """Yield a cluster with one running broker, and the counts of its work."""
    counts, cluster = Counter(), ClusterOnDisk(tmp_path)

    def count(kind, method, name, applies):
        original = getattr(kind, method)

        def counting(self, first, *more, **options):
            counts[name] += bool(applies(self, first))
            return original(self, first, *more, **options)

        monkeypatch.setattr(kind, method, counting)

    def by_broker(session, path):
        is_broker = any(session is cluster.sessions.get(name) for name in cluster.broker_names)
        return is_broker and path.startswith(("/topics", "/ledgers", "/policies"))

    count(Stream, "write", "client frames", lambda _, frame: frame and not is_only_receipts(frame))
    count(LookupCalls, "look_up", "lookups", lambda *_: True)
    count(_ServerLink, "on_frame", "bookie frames", lambda link, _: link._ready)
    count(EmbeddedSession, "get", "metadata reads", by_broker)
    count(EmbeddedSession, "put", "metadata writes", by_broker)
    count(EmbeddedSession, "create", "metadata writes", by_broker)
    count(EmbeddedSession, "put", "id counter writes", lambda _, path: path == NEXT_LEDGER)
    async with cluster:
        await cluster.kill("broker-2")
        yield cluster, counts


async def test_a_thousand_messages_to_a_hundred_partitions(counted):
    cluster, counts = counted
    log = cluster.bookies["bookie-1"].storage.log
    async with client_of(cluster) as client:
        await client.admin.topics.create("orders", partitions=PARTITIONS)
        producer = await client.create_producer("orders")
        await asyncio.gather(*(producer.send(b"opens", partition_key=key) for key in KEYS))
        await producer.send(bytes(1 << 20))  # the window of a new call is small
        counts.clear()
        commits = log.commits

        await asyncio.gather(*(producer.send(bytes(100), partition_key=key) for key in KEYS))

        assert 0 < counts["client frames"] <= 3
        assert 0 < counts["bookie frames"] <= 3 * 10
        assert log.commits - commits <= 10
        assert counts["metadata writes"] == 0


async def test_the_first_subscription_of_a_new_topic_uses_the_id_that_the_load_reserved(counted):
    cluster, counts = counted
    async with client_of(cluster) as client:
        await client.subscribe("first", "s")  # the first allocation also advances the counter
        counts.clear()

        await client.subscribe("orders", "s")

        assert counts["id counter writes"] == 1


async def test_a_producer_and_a_consumer_each_need_one_lookup(counted, monkeypatch):
    cluster, counts = counted
    monkeypatch.setattr("magnetar.links.owner_lookup.OPENS_WITHIN_S", 3_600)
    async with client_of(cluster) as client:
        await client.create_producer("orders")
        await client.subscribe("orders", "s")

        assert counts["lookups"] == 2


async def test_a_takeover(counted):
    cluster, counts = counted
    async with client_of(cluster) as client:
        topics = [f"topic-{number}" for number in range(50)]
        producers = await asyncio.gather(*map(client.create_producer, topics))
        await asyncio.gather(*(one.send(b"first") for one in producers))
        await cluster.restart("broker-2")
        # A broker's first allocation advances the id counter, and repeats any concurrent ones.
        await cluster.brokers["broker-2"].broker.parts.deletion._ledgers.reserve_id(Quorums())
        await cluster.kill("broker-1")
        counts.clear()

        await asyncio.gather(*(one.send(b"again") for one in producers))

        per_topic = {name: count / len(topics) for name, count in counts.items()}
        assert counts["metadata writes"] - counts["id counter writes"] == 6 * len(topics)
        assert 1 <= per_topic["metadata writes"] < 8
        assert per_topic["metadata reads"] <= 20
        assert per_topic["bookie frames"] <= 3 * 8


@pytest.mark.parametrize(("chosen_ms", "interval_s"), [(None, 0.1), (20, 0.02)])
async def test_a_consumer_of_many_partitions_groups_acknowledgements_for_longer(
    counted, monkeypatch, chosen_ms, interval_s
):
    cluster, _ = counted
    groupers, make = [], AcknowledgementGrouper.__init__
    monkeypatch.setattr(
        AcknowledgementGrouper, "__init__", lambda *given: groupers.append(given[0]) or make(*given)
    )
    async with client_of(cluster) as client:
        await client.admin.topics.create("orders", partitions=20)

        await client.subscribe("orders", "s", ack_grouping_time_ms=chosen_ms)

        assert [one._interval_s for one in groupers] == [interval_s] * 20
