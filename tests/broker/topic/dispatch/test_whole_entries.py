"""Entries that are sent or acknowledged together have the outcomes of single ones."""

from __future__ import annotations

from random import Random

import pytest

from broker.api.requests import InitialPosition, WholeDelivery
from broker.topic.dispatch.shares import MAX_STEP_ENTRIES
from broker.topic.subscriptions.acknowledging import Acknowledging
from tenants.policies import TopicPolicies
from tests.broker.world import Publisher, Subscriber, position_of, positions_of, settle, world
from tests.support.waiting import eventually


async def publish_all(publisher: Publisher, batches) -> None:
    expected = len(publisher.receipts) + len(batches)
    for batch in batches:
        publisher.session.publish(batch)
    await eventually(lambda: len(publisher.receipts) == expected)
    await settle()


async def observed(seed: int) -> tuple[list, int]:
    """Run random steps. Return what a consumer saw after each, and its whole deliveries."""
    random = Random(seed)
    seen = []
    whole = 0
    options = {"shared": seed % 2, "initial_position": InitialPosition.EARLIEST, "permits": 0}
    async with world() as made:
        policies = TopicPolicies(max_unacked_messages_per_consumer=random.choice([7, 1_000]))
        node = await made.broker(policies=policies)
        publisher = await Publisher.open(node)
        consumer = await Subscriber.open(node, **options)
        subscription = (await node.topic()).state.subscriptions["s"]
        for _ in range(40):
            step = random.choice(["publish", "publish", "permit", "ack", "ack", "nack", "reopen"])
            some = [one for one in consumer.deliveries if random.random() < 0.5]
            if step == "publish":
                counts = random.choices([1, 1, 1, 3], k=random.randint(1, 9))
                await publish_all(publisher, [publisher.batch(*[b"m"] * n) for n in counts])
            elif step == "permit":
                consumer.session.add_permits(random.randint(1, 25))
            elif step == "ack":
                by_index = positions_of(some)[::2]
                await consumer.acknowledge(*random.choice([by_index, [*map(position_of, some)]]))
            elif step == "nack":
                consumer.session.negative([*map(position_of, some[:2])])
            else:
                whole += sum(type(one) is WholeDelivery for one in consumer.deliveries)
                consumer.session.close(counted=random.random() < 0.3)
                consumer = await Subscriber.open(node, **options | {"permits": 10})
            await settle()
            session = consumer.session
            delivered = [(one.entry_id, *one[3:]) for one in consumer.deliveries]
            counts = (session.permits, session.unacknowledged, len(session.held))
            cursor = (subscription.cursor.floor, subscription.cursor.chunks())
            seen.append((step, delivered, counts, cursor, len(subscription.counts)))
    return seen, whole


@pytest.mark.parametrize("seed", range(6))
async def test_a_consumer_sees_the_same_as_if_each_entry_was_handled_alone(seed, monkeypatch):
    together, whole = await observed(seed)
    monkeypatch.setattr("broker.topic.dispatch.plain_turn.send_whole_entries", lambda *_: False)
    monkeypatch.setattr(Acknowledging, "_acknowledge_whole", lambda _, positions: positions)

    assert await observed(seed) == (together, 0)
    assert whole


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


async def test_new_consumers_take_turns_by_entry_and_fast_ones_by_several(monkeypatch):
    monkeypatch.setattr("broker.topic.dispatch.shares.PACE_WINDOW_S", 1e12)
    async with world() as made:
        node = await made.broker()
        consumers = [await Subscriber.open(node, shared=True) for _ in range(2)]
        publisher = await Publisher.open(node)

        await publish_all(publisher, [publisher.batch(b"m") for _ in range(100)])
        for consumer in consumers:
            await consumer.acknowledge(*positions_of(consumer.deliveries))
        await publish_all(publisher, [publisher.batch(b"m") for _ in range(MAX_STEP_ENTRIES + 1)])

        first, second = ([one.entry_id for one in c.deliveries] for c in consumers)
        assert first == [*range(0, 100, 2), *range(100, 100 + MAX_STEP_ENTRIES)]
        assert second == [*range(1, 100, 2), 100 + MAX_STEP_ENTRIES]

        new = await Subscriber.open(node, shared=True)
        await publish_all(
            publisher, [publisher.batch(b"m") for _ in range(2 * MAX_STEP_ENTRIES + 1)]
        )
        assert len(new.deliveries) == 1
