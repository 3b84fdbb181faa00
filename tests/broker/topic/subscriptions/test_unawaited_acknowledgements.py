"""Acknowledgements that nobody awaits share a write, which precedes a close or a move (M4)."""

import asyncio

import pytest

from broker.topic.state.state_records import Acknowledged
from broker.topic.subscriptions.subscription import Subscription
from tests.broker.world import Publisher, Subscriber, position_of, settle, world
from tests.support.waiting import eventually


@pytest.fixture
def no_timer(monkeypatch):
    monkeypatch.setattr("broker.topic.subscriptions.write_timer.INTERVAL_S", 1e12)


@pytest.fixture
def writes(monkeypatch) -> list[Acknowledged]:
    found = []
    write_state = Subscription.write_state

    def noted(subscription, record, on_done):
        if isinstance(record, Acknowledged):
            found.append(record)
        write_state(subscription, record, on_done)

    monkeypatch.setattr(Subscription, "write_state", noted)
    return found


async def three_of_four_acknowledged(node) -> tuple[Subscriber, list]:
    consumer = await Subscriber.open(node)
    publisher = await Publisher.open(node)
    for number in range(4):
        await publisher.publish(b"%d" % number)
    await consumer.receive(4)
    results = []
    for at in (0, 1, 3):
        position = position_of(consumer.deliveries[at])
        consumer.session.acknowledge([position], None, results.append, is_awaited=False)
        await settle()
    return consumer, results


async def test_they_become_durable_without_any_other_event():
    async with world() as made:
        node = await made.broker()
        _, results = await three_of_four_acknowledged(node)

        await eventually(lambda: results == [None] * 3)
        await made.kill(node)

        assert await (await Subscriber.open(await made.broker("b2"))).receive(1) == [b"2"]


@pytest.mark.parametrize("event", ["receipt", "consumer closes", "topic closes"])
async def test_they_wait_for_one_write(no_timer, writes, event):
    async with world() as made:
        node = await made.broker()
        consumer, results = await three_of_four_acknowledged(node)
        topic = await node.topic()
        assert (writes, results, topic.subscription_named("s").durable_floor) == ([], [], 0)

        if event == "receipt":
            await consumer.acknowledge()
        elif event == "consumer closes":
            consumer.session.close()
        else:
            await topic.close()
        await eventually(lambda: results == [None] * 3)
        await made.kill(node)

        assert len(writes) == 1
        assert await (await Subscriber.open(await made.broker("b2"))).receive(1) == [b"2"]


async def test_one_that_arrives_while_the_topic_closes_does_not_wait(no_timer):
    async with world() as made:
        node = await made.broker()
        consumer, results = await three_of_four_acknowledged(node)
        for bookie in made.ground.bookies.bookies.values():
            bookie.held = True
        closing = asyncio.create_task((await node.topic()).close())
        await settle()

        last = position_of(consumer.deliveries[2])
        consumer.session.acknowledge([last], None, results.append, is_awaited=False)
        for bookie in made.ground.bookies.bookies.values():
            bookie.release()
        await closing

        assert results == [None] * 4


async def test_a_change_of_properties_does_not_count_them_as_durable(no_timer):
    async with world() as made:
        node = await made.broker()
        await three_of_four_acknowledged(node)
        topic = await node.topic()
        subscription = topic.subscription_named("s")

        await topic.subscribing.set_properties(subscription, (("team", "billing"),))

        assert (subscription.cursor.floor, subscription.durable_floor) == (2, 0)
