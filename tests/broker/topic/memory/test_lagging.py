"""Subscriptions whose entries are evicted still get every message once, and in order."""

import asyncio

import pytest

from broker.api.requests import InitialPosition, SubscriptionKind
from broker.settings import BrokerLimits
from broker.topic.memory import read_ahead
from tenants.policies import TopicPolicies
from tests.broker.world import Publisher, Subscriber, positions_of, world
from tests.support.waiting import eventually

TINY = BrokerLimits(memory_budget_bytes=64, read_retry_s=0.001)
EARLIEST = {"initial_position": InitialPosition.EARLIEST}
PAYLOADS = [b"%02d" % number * 100 for number in range(12)]


@pytest.fixture(autouse=True)
def quick_evictions(monkeypatch):
    monkeypatch.setattr(read_ahead, "EVICTION_INTERVAL_S", 0.001)


async def fill(node, **columns):
    publisher = await Publisher.open(node)
    for first in (0, 4, 8):
        publisher.session.publish(publisher.batch(*PAYLOADS[first : first + 4], **columns))
    await eventually(lambda: len(publisher.receipts) == 3)


async def until_evicted(node):
    await eventually(lambda: not node.broker.memory.used_bytes()["read_ahead"])
    for subscription in (await node.topic()).subscriptions():
        queues = subscription.dispatcher._outstanding.queues
        assert not any(piece.entry.body for queue in queues for piece in queue)


@pytest.mark.parametrize("kind", ["EXCLUSIVE", "FAILOVER", "SHARED", "KEY_SHARED"])
@pytest.mark.parametrize("columns", [{}, {"partition_keys": ["k"] * 4}])
async def test_an_eviction_after_each_message_changes_nothing(kind, columns):
    async with world() as made:
        policies = TopicPolicies(max_unacked_messages_per_subscription=1)
        node = await made.broker(policies=policies, limits=TINY)
        await fill(node, **columns)
        subscriber = await Subscriber.open(node, kind=SubscriptionKind[kind], **EARLIEST)

        for count in range(1, 13):
            assert await subscriber.receive(count) == PAYLOADS[:count]
            await until_evicted(node)
            await subscriber.acknowledge(*positions_of(subscriber.deliveries[-1:]))

        assert not any(delivery.redelivery_count for delivery in subscriber.deliveries)


async def test_an_evicted_entry_is_not_skipped_while_its_bookies_are_down():
    async with world() as made:
        node = await made.broker(limits=TINY)
        await fill(node)
        subscriber = await Subscriber.open(node, permits=1, shared=True, **EARLIEST)
        await subscriber.receive(1)
        await until_evicted(node)
        (subscription,) = (await node.topic()).subscriptions()
        for bookie in made.ground.bookies.bookies.values():
            bookie.down = True

        subscriber.session.add_permits(100)
        await eventually(lambda: subscription.view.read_problem)
        for bookie in made.ground.bookies.bookies.values():
            bookie.down = False

        assert await subscriber.receive(12) == PAYLOADS


async def test_other_keys_do_not_overtake_an_evicted_entry():
    async with world() as made:
        node = await made.broker(limits=TINY)
        subscriber = await Subscriber.open(node, permits=1, kind=SubscriptionKind.KEY_SHARED)
        publisher = await Publisher.open(node)
        publisher.session.publish(publisher.batch(b"a1", b"a2", partition_keys=["a", "a"]))
        await subscriber.receive(1)
        await until_evicted(node)
        node.broker.parts.cache._limit_bytes = 10_000
        publisher.session.publish(publisher.batch(b"b1", partition_keys=["b"]))
        await eventually(lambda: len(publisher.receipts) == 2)

        subscriber.session.add_permits(1)

        assert await subscriber.receive(2) == [b"a1", b"a2"]


async def test_a_seek_forgets_the_evicted_entry():
    async with world() as made:
        node = await made.broker(limits=TINY)
        await fill(node)
        subscriber = await Subscriber.open(node, permits=5, shared=True, **EARLIEST)
        await subscriber.receive(5)
        await until_evicted(node)

        await subscriber.session.seek(**EARLIEST)
        subscriber.session.add_permits(100)

        assert await subscriber.receive(17) == PAYLOADS[:5] + PAYLOADS


async def test_a_closing_topic_is_not_congested_or_its_own_producers_would_spin():
    async with world() as made:
        node = await made.broker()
        publisher = await Publisher.open(node)
        topic = await node.topic()

        with node.broker.memory.writes.holding("public", 1 << 30):
            assert publisher.session.must_wait(1 << 20)
            topic.closing = True
            await publisher.session.ready(1 << 20)
            assert not publisher.session.must_wait(1 << 20)

        topic.closing = False


async def test_a_closed_topic_returns_its_memory():
    async with world() as made:
        node = await made.broker(limits=BrokerLimits(tail_cache_bytes=0))
        await fill(node)
        subscriber = await Subscriber.open(node, permits=1, shared=True, **EARLIEST)
        await subscriber.receive(1)
        publisher = await Publisher.open(node)
        for bookie in made.ground.bookies.bookies.values():
            bookie.held = True
        publisher.session.publish(publisher.batch(b"later", deliver_at_ms=[1 << 42]))
        publisher.session.publish(publisher.batch(b"held back"))
        other = await Publisher.open(node)
        other.session.publish(other.batch(bytes(100_000)))
        used = node.broker.memory.used_bytes
        assert used()["read_ahead"] and used()["writes"]

        await made.kill(node)

        await eventually(lambda: not any(used().values()))


async def test_an_urgent_entry_and_a_partly_sent_one_do_not_evict_each_other(monkeypatch):
    async with world() as made:
        node = await made.broker(policies=TopicPolicies(priority_dispatch=True), limits=TINY)
        await fill(node)
        subscriber = await Subscriber.open(node, permits=1, shared=True, **EARLIEST)
        await subscriber.receive(1)
        publisher = await Publisher.open(node)
        publisher.session.publish(publisher.batch(b"urgent", priorities=[5]))
        await eventually(lambda: publisher.receipts)
        await until_evicted(node)
        log = (await node.topic()).log
        read = log.read
        reads = []

        async def slow_read(after, *limits, **named_limits):
            reads.append(after)
            for _ in range(5):
                await asyncio.sleep(read_ahead.EVICTION_INTERVAL_S)
            return await read(after, *limits, **named_limits)

        monkeypatch.setattr(log, "read", slow_read)
        subscriber.session.add_permits(2)

        await eventually(lambda: len(subscriber.payloads) == 3 or len(reads) > 20)
        assert subscriber.payloads == [PAYLOADS[0], b"urgent", PAYLOADS[1]]
