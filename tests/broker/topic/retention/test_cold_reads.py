"""What works without the object store, and what waits for it and then continues."""

import asyncio
from contextlib import suppress
from dataclasses import replace

import pytest

from broker.settings import BrokerLimits
from broker.topic.subscriptions.backlog import skip_below
from ledger.offload.waiting import StoreUnavailable
from ledger.position import BEFORE_FIRST
from magnetar.dead_letter import ABORTED_REASON
from magnetar.errors import EntryUnknown, TransactionConflict
from tenants.policies import UNLIMITED, BacklogQuotaPolicy, TopicPolicies
from tests.broker.features.transactions.conftest import Transaction
from tests.broker.offloading import (
    ENTRIES,
    OFFLOAD_LIMITS,
    PAYLOADS,
    filled,
    moved_to_store,
    shorten_waits,
    tiers,
    with_store,
)
from tests.broker.world import Publisher, Subscriber, positions_of, settle, world
from tests.memory_objects import MemoryObjects
from tests.support.waiting import eventually

KEPT = TopicPolicies()
FLOOR = ENTRIES + 5


@pytest.fixture
async def made():
    async with world() as one:
        yield one


async def lagging(made, policies=KEPT):
    """Return a new owner of an offloaded topic whose subscription `s` is in its second ledger."""
    node = await with_store(made, policies)
    subscriber = await Subscriber.open(node)
    topic = await filled(node)
    await subscriber.receive(len(PAYLOADS))
    await subscriber.acknowledge(*positions_of(subscriber.deliveries, *PAYLOADS[:FLOOR]))
    await moved_to_store(topic)
    await made.kill(node)
    owner = await with_store(made, policies, "b2")
    owner.clock.wall_offset_ms = node.clock.wall_offset_ms
    made.object_store.requests.clear()
    return owner


@pytest.fixture(params=["down", "hanging"])
def outage(request, made, monkeypatch):
    """Returns a function that begins or ends an outage of the store."""
    shorten_waits(monkeypatch)

    def switch(is_out=True):
        store = made.object_store
        store.down = is_out and request.param == "down"
        store.responding.clear() if is_out and not store.down else store.responding.set()

    return switch


async def test_loading_publishing_and_the_tail_need_no_request(made):
    node = await lagging(made)
    topic = await node.topic()
    last = await topic.log.last_message()
    tail = await Subscriber.open(node, "tail")
    await (await Publisher.open(node, "p")).publish(b"new")
    assert await tail.receive(1) == [b"new"]
    assert not await tail.acknowledge(*positions_of(tail.deliveries))

    assert (last.entry_id, last.batch_index) == (ENTRIES - 1, 0)
    assert await topic.log.ordinal_after(BEFORE_FIRST) == 0
    assert not made.object_store.requests


async def test_an_idle_topic_makes_no_periodic_requests(made):
    node = await lagging(made, TopicPolicies(backlog_quota_age_ms=10**9, message_ttl_ms=10**9))
    topic = await node.topic()
    for _ in range(2):
        await topic.maintain()
    made.object_store.requests.clear()
    for _ in range(3):
        node.broker.parts.offloading.store.cache.close()
        node.clock.wall_offset_ms += 10_000
        await topic.maintain()
    assert not made.object_store.requests


async def test_a_lagging_consumer_waits_and_continues_without_a_gap(made, outage):
    node = await lagging(made)
    outage()
    tail = await Subscriber.open(node, "tail")
    assert (await tail.session.last_message()).entry_id == ENTRIES - 1
    subscriber = await Subscriber.open(node)
    await (await Publisher.open(node, "p")).publish(b"new")
    assert await tail.receive(1) == [b"new"]
    await (await node.topic()).backlogs.read_ages()
    assert not subscriber.deliveries
    outage(False)

    assert await subscriber.receive(len(PAYLOADS) - FLOOR + 1) == [*PAYLOADS[FLOOR:], b"new"]
    assert not subscriber.ended


async def test_maintenance_expires_and_trims_during_an_outage(made, outage):
    node = await lagging(made)
    outage()
    topic = await node.topic()
    await topic.maintain()
    assert len(tiers(topic)) == 2

    topic.policies = replace(topic.policies, message_ttl_ms=5_500)  # half of the last ledger
    for _ in range(2):
        await topic.maintain()
    assert len(tiers(topic)) == 1
    assert topic.subscription_named("s").cursor.floor == 2 * ENTRIES


async def test_a_step_that_cannot_read_does_not_skip_the_others(made, monkeypatch):
    topic = await (await lagging(made)).topic()

    async def fail(_self):
        raise StoreUnavailable("down")

    monkeypatch.setattr(type(topic.compactor), "maintain", fail)
    with pytest.raises(StoreUnavailable):
        await topic.maintain()
    assert len(tiers(topic)) == 2


async def test_the_quota_by_age_evicts_whole_ledgers_during_an_outage(made, outage):
    evicting = BacklogQuotaPolicy.EVICT_OLDEST
    node = await lagging(made)
    outage()
    topic = await node.topic()
    topic.policies = replace(KEPT, backlog_quota_age_ms=5_500, backlog_quota_policy=evicting)
    await topic.maintain()
    await eventually(lambda: topic.subscription_named("s").cursor.floor == 2 * ENTRIES)


async def test_a_backlog_is_cleared_during_an_outage(made, outage):
    node = await lagging(made)
    outage()
    subscriber, topic = await Subscriber.open(node), await node.topic()
    assert (
        await skip_below(topic.subscription_named("s"), topic.log.end_ordinal)
        == len(PAYLOADS) - FLOOR
    )
    await (await Publisher.open(node, "p")).publish(b"new")
    assert await subscriber.receive(1) == [b"new"]


async def test_a_seek_takes_two_requests_and_a_drain_one_per_block(made):
    node = await lagging(made)
    log, requests = (await node.topic()).log, made.object_store.requests
    await log.read(await log.before_ordinal(FLOOR), 1, 1)
    assert requests["get"] == 2

    first, second, _ = log.managed.record.ledgers
    store, after = node.broker.parts.offloading.store, BEFORE_FIRST
    store.cache.close()
    store.counters.read_bytes = 0
    while after.entry_id < ENTRIES - 1:
        after = (await log.read(after, 100, 1 << 20))[-1].position
        await eventually(lambda: not store.cache._loads)
    assert after.ledger_id == first.ledger_id
    made.object_store.down = True
    after = (await log.read(after, 100, 1 << 20))[-1].position  # it was read ahead
    assert after.ledger_id == second.ledger_id
    await eventually(lambda: not store.cache._loads)
    made.object_store.down = False
    while found := await log.read(after, 100, 1 << 20):
        after = found[-1].position
    assert store.counters.read_bytes == log.managed.size_bytes + 4 * len(PAYLOADS)


async def untracked(made):
    """Return a consumer that holds all messages, which are offloaded and no longer tracked."""
    made.object_store = MemoryObjects()
    node = await made.broker(
        policies=TopicPolicies(max_unacked_messages_per_consumer=UNLIMITED),
        limits=BrokerLimits(in_flight_entries=1, read_retry_s=0.002),
        offload=OFFLOAD_LIMITS,
    )
    subscriber = await Subscriber.open(node)
    topic = await filled(node)
    await subscriber.receive(len(PAYLOADS))
    await moved_to_store(topic)
    return node, subscriber, positions_of(subscriber.deliveries)


async def test_a_negative_acknowledgement_outlasts_an_outage(made):
    node, subscriber, positions = await untracked(made)
    made.object_store.down = True
    subscriber.session.negative([positions[3]])
    await eventually(lambda: node.broker.parts.offloading.store.counters.read_errors)
    await settle()

    made.object_store.down = False
    assert (await subscriber.receive(len(PAYLOADS) + 1))[-1] == PAYLOADS[3]


@pytest.mark.parametrize("in_transaction", [False, True])
async def test_no_cumulative_acknowledgement_covers_an_unreadable_aborted_input(
    made, outage, in_transaction
):
    node, subscriber, positions = await untracked(made)
    subscription, last = (await node.topic()).subscription_named("s"), positions[-1]
    transaction = await Transaction.begin(node) if in_transaction else None

    async def acknowledge():
        if transaction is None:
            await subscriber.acknowledge(cumulative=last)
        else:
            with suppress(TransactionConflict, EntryUnknown):
                await transaction.acknowledge(cumulative=last)
                await transaction.commit()

    outage()
    subscriber.session.negative([positions[3]], reason=ABORTED_REASON)
    acknowledging = asyncio.create_task(acknowledge())
    await settle(2_000)
    outage(False)
    await acknowledging
    assert subscription.cursor.floor <= 3
