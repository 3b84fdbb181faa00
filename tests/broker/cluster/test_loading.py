"""What the load of a topic asks of the metadata store and the bookies."""

import asyncio
from collections import Counter

import pytest

from broker.api.requests import SYSTEM, MessagePosition
from ledger.position import BEFORE_FIRST
from metadata import paths
from metadata.embedded.store import EmbeddedSession
from metadata.tenants import PoliciesRecord, PolicyRepository
from tenants.policies import TopicPolicies
from tests.broker.world import TOPIC, Publisher, Subscriber, world
from tests.support.waiting import eventually

TOPICS = [f"{TOPIC}-{number}" for number in range(20)]


@pytest.fixture
def reads(monkeypatch):
    counts = Counter()
    get = EmbeddedSession.get

    async def counted(session, path):
        counts[path] += 1
        return await get(session, path)

    monkeypatch.setattr(EmbeddedSession, "get", counted)
    return counts


async def test_requests_for_a_topic_that_is_loading_join_the_load(reads):
    async with world() as made:
        node = await made.broker()
        registry = node.broker.registry
        load = registry._load
        may_load = asyncio.Event()

        async def slow_load(name, decision):
            await may_load.wait()
            return await load(name, decision)

        registry._load = slow_load
        await node.broker.lookup(SYSTEM, TOPIC, wait=False)
        reads.clear()
        opening = [asyncio.create_task(Publisher.open(node)) for _ in range(5)]
        lookups = [await node.broker.lookup(SYSTEM, TOPIC, wait=False) for _ in range(5)]
        for _ in range(20):
            await asyncio.sleep(0)

        assert all(one.loading for one in lookups)
        assert not reads[paths.topic(TOPIC)]
        may_load.set()
        await asyncio.gather(*opening)


async def test_the_loads_of_a_namespace_share_their_reads_of_policies(reads):
    async with world() as made:
        node = await made.broker()
        await node.topic()
        reads.clear()

        await asyncio.gather(*map(node.topic, TOPICS))

        assert sum(n for path, n in reads.items() if path.startswith("/policies/")) <= 2


async def test_policies_that_another_broker_gives_a_loaded_topic_are_noticed():
    async with world() as made:
        node = await made.broker()
        topics = await asyncio.gather(*map(node.topic, TOPICS))
        policies = PolicyRepository(made.ground.session)

        for topic in topics[:3]:  # the first creates the namespace's folder
            await policies.put_topic(topic.name, PoliciesRecord({"retention_minutes": 7}), None)
            await eventually(lambda topic=topic: topic.policies.retention_minutes == 7)
        await policies.delete_topic(TOPICS[0])

        await eventually(lambda: topics[0].policies.retention_minutes == 0)
        assert [one.name for one in topics if one.policies.retention_minutes] == TOPICS[1:3]


@pytest.mark.parametrize("acknowledged", [1, 17, 29, 30])
async def test_a_returning_consumer_needs_no_search(acknowledged):
    async with world() as made:
        first = await made.broker()
        consumer = await Subscriber.open(first)
        producer = await Publisher.open(first)
        receipts = [await producer.publish(b"%d" % number) for number in range(30)]
        await consumer.receive(30)
        last = receipts[acknowledged - 1]
        await consumer.acknowledge(cumulative=MessagePosition(last.ledger_id, last.entry_id, 0))
        await made.kill(first)
        second = await made.broker("b2")
        await (await Publisher.open(second)).publish(b"30")
        made.ground.bookies.reads.clear()

        returned = await Subscriber.open(second, permits=0)

        assert not made.ground.bookies.reads
        returned.session.add_permits(100)
        expected = [b"%d" % number for number in range(acknowledged, 31)]
        assert await returned.receive(len(expected)) == expected


async def test_known_positions_are_those_that_a_search_finds():
    policies = TopicPolicies(retention_minutes=60, max_ledger_entries=4)
    async with world() as made:
        for name in ("b1", "b2"):
            node = await made.broker(name, policies)
            producer = await Publisher.open(node)
            for number in range(11):
                await producer.publish(*[b"order"] * (1 + number % 3))
            await made.kill(node)
        log = (await (await made.broker("b3", policies)).topic()).log

        known = {one: log.index.position_before(one) for one in range(log.end_ordinal)}

        assert known[0] == BEFORE_FIRST
        assert known[log.end_ordinal - 1] is not None
        for ordinal, position in known.items():
            found = await log._before(lambda entry, ordinal=ordinal: entry.end_ordinal <= ordinal)
            assert position in (None, found)
