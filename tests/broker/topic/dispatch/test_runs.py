"""Entries that are sent or acknowledged together have the outcomes of single ones."""

from random import Random

import pytest

from broker.api.requests import EntryIds, InitialPosition, SubscriptionKind
from broker.topic.dispatch.dispatcher import Dispatcher
from broker.topic.dispatch.run_delivery import RunDelivery
from tenants.policies import TopicPolicies
from tests.broker.world import Publisher, Subscriber, position_of, positions_of, settle, world
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


async def publish_all(publisher: Publisher, batches) -> None:
    expected = len(publisher.receipts) + len(batches)
    for batch in batches:
        publisher.session.publish(batch)
    await eventually(lambda: len(publisher.receipts) == expected)
    await settle()


KINDS = SubscriptionKind.EXCLUSIVE, SubscriptionKind.SHARED, SubscriptionKind.KEY_SHARED
STEPS = "publish", "publish", "permit", "permit", "ack", "ack", "nack", "reopen", "evict"


async def observed(seed: int) -> list:
    """Run random steps, and return what the consumers and the cursor show after each."""
    random = Random(seed)
    seen = []
    kind = KINDS[seed % 3]
    options = {"kind": kind, "initial_position": InitialPosition.EARLIEST, "permits": 0}
    async with world() as made:
        policies = TopicPolicies(max_unacked_messages_per_consumer=random.choice([7, 1_000]))
        node = await made.broker(policies=policies)
        publisher = await Publisher.open(node)
        consumer = await Subscriber.open(node, **options)
        topic = await node.topic()
        subscription = topic.state.subscriptions["s"]
        for _ in range(50):
            step = random.choice(STEPS)
            some = [one for one in consumer.deliveries if random.random() < 0.5]
            if step == "publish":
                counts = random.choices([1, 1, 1, 3], k=random.randint(1, 9))
                batches = [
                    publisher.batch(*[b"m"] * n, partition_keys=random.choices("abc", k=n))
                    for n in counts
                ]
                await publish_all(publisher, batches)
            elif step == "permit":
                consumer.session.add_permits(random.randint(1, 25))
            elif step == "ack" and some:
                by_ids = EntryIds(some[0].ledger_id, [one.entry_id for one in some])
                forms = positions_of(some)[::2], [*map(position_of, some)], by_ids
                consumer.session.acknowledge(random.choice(forms), None, lambda _error: None)
                await subscription.flushed()
            elif step == "nack":
                consumer.session.negative([*map(position_of, some[:2])])
            elif step == "evict":
                topic.log.evict_from_cache()
            elif step == "reopen":
                consumer.session.close(counted=random.random() < 0.3)
                consumer = await Subscriber.open(node, **options | {"permits": 10})
            await settle()
            session = consumer.session
            delivered = [(one.entry_id, *one[3:]) for one in consumer.deliveries]
            entries = subscription.view.counts().in_flight_entries
            cursor = (subscription.cursor.floor, subscription.cursor.chunks())
            counts = (session.permits, session.unacknowledged, entries, len(subscription.counts))
            seen.append((step, delivered, counts, cursor))
    return seen


@pytest.mark.parametrize("seed", range(9))
async def test_a_consumer_sees_the_same_as_if_each_entry_was_a_run_of_one(seed, monkeypatch):
    lengths = []
    singly = RunDelivery.singly
    monkeypatch.setattr(RunDelivery, "singly", lambda x: lengths.append(len(x.places)) or singly(x))
    together = await observed(seed)
    assert max(lengths) > 1

    monkeypatch.setattr("broker.topic.log.log_reader.LogReader.upcoming", lambda _: None)
    monkeypatch.setattr(Dispatcher, "acknowledge_in_runs", lambda _, positions: positions)

    assert await observed(seed) == together


async def test_acknowledgements_of_many_entries_survive_the_broker():
    async with world() as made:
        node = await made.broker()
        consumer = await Subscriber.open(node, shared=True)
        publisher = await Publisher.open(node)
        await publish_all(publisher, [publisher.batch(b"%d" % number) for number in range(9)])

        await consumer.acknowledge(*[position_of(consumer.deliveries[at]) for at in (7, 0, 3, 4)])
        await made.kill(node)

        consumer = await Subscriber.open(await made.broker("b2"), shared=True)
        assert await consumer.receive(5) == [b"1", b"2", b"5", b"6", b"8"]


async def test_a_burst_after_quick_jobs_is_shared_among_idle_workers(monkeypatch):
    monkeypatch.setattr("broker.topic.dispatch.shares.PACE_WINDOW_S", 1e12)
    async with world() as made:
        node = await made.broker()
        workers = [await Subscriber.open(node, shared=True) for _ in range(4)]
        publisher = await Publisher.open(node)
        await publish_all(publisher, [publisher.batch(b"quick") for _ in range(600)])
        for worker in workers:
            await worker.acknowledge(*positions_of(worker.deliveries))
            worker.deliveries.clear()

        await publish_all(publisher, [publisher.batch(b"slow") for _ in range(20)])

        got = [[one.entry_id for one in worker.deliveries] for worker in workers]
        assert got == [[*range(600 + number, 620, 4)] for number in range(4)]


async def test_a_run_is_dealt_within_each_consumers_permits():
    async with world() as made:
        node = await made.broker()
        workers = [await Subscriber.open(node, shared=True, permits=n) for n in (2, 50, 5)]
        publisher = await Publisher.open(node)

        await publish_all(publisher, [publisher.batch(b"m") for _ in range(70)])

        assert [len(worker.deliveries) for worker in workers] == [2, 50, 5]
        got = sorted(one.entry_id for worker in workers for one in worker.deliveries)
        assert got == [*range(57)]


async def test_an_earlier_failure_costs_later_entries_no_search(monkeypatch):
    async with world() as made:
        node = await made.broker()
        workers = [await Subscriber.open(node, shared=True, permits=1) for _ in range(2)]
        publisher = await Publisher.open(node)
        await publish_all(publisher, [publisher.batch(b"m") for _ in range(100)])
        workers[0].session.negative([position_of(workers[0].deliveries[0])], delay_ms=3_600_000)
        monkeypatch.delattr("broker.topic.state.redelivery.RedeliveryCounts.__contains__")

        workers[1].session.add_permits(5)

        await workers[1].receive(6)


async def test_one_slow_message_keeps_no_other_key_in_memory():
    async with world() as made:
        node = await made.broker()
        consumer = await Subscriber.open(node, kind=SubscriptionKind.KEY_SHARED)
        publisher = await Publisher.open(node)
        await publish_all(publisher, [publisher.batch(b"m", partition_keys=[k]) for k in "abcd"])

        await consumer.acknowledge(*positions_of(consumer.deliveries[1:]))

        (run,) = (await node.topic()).subscription_named("s").dispatcher._in_flight.runs()
        assert run.keys == ["a", None, None, None]


async def test_the_expired_start_of_a_run_is_not_delivered():
    async with world() as made:
        node = await made.broker(policies=TopicPolicies(message_ttl_ms=60_000))
        consumer = await Subscriber.open(node, permits=0)
        publisher = await Publisher.open(node)
        await publish_all(publisher, [publisher.batch(b"old") for _ in range(5)])
        node.clock.wall_offset_ms = 40_000
        await publish_all(publisher, [publisher.batch(b"new") for _ in range(5)])
        (await node.topic()).log.evict_from_cache()  # the read makes one run of them all
        node.clock.wall_offset_ms = 70_000

        consumer.session.add_permits(100)

        assert await consumer.receive(5) == [b"new"] * 5


async def test_permits_and_acknowledgements_start_no_pass_once_all_is_delivered(monkeypatch):
    async with world() as made:
        node = await made.broker()
        consumer = await Subscriber.open(node)
        publisher = await Publisher.open(node)
        await publish_all(publisher, [publisher.batch(b"m") for _ in range(3)])
        passes = []
        dispatch = Dispatcher.dispatch
        monkeypatch.setattr(Dispatcher, "dispatch", lambda x: passes.append(x) or dispatch(x))

        consumer.session.add_permits(5)
        consumer.session.resume()
        await consumer.acknowledge(*positions_of(consumer.deliveries))
        await settle()
        assert not passes

        await publish_all(publisher, [publisher.batch(b"m")])
        assert (len(passes), len(consumer.deliveries)) == (0, 4)
