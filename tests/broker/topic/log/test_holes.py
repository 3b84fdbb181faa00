"""Lost entries are reported, and block only later messages until they are skipped."""

import pytest

from broker.api.requests import HeldUp, InitialPosition, MessagePosition
from broker.settings import BrokerLimits
from broker.topic.log.holes import hole_at
from broker.topic.subscriptions.backlog import skip_messages
from magnetar.entry import MAX_MESSAGES_A_BATCH
from magnetar.errors import RecoveryAborted, TopicNotFound
from magnetar.ids import LedgerId
from tests.broker.world import Node, Publisher, Subscriber, World, position_of, world
from tests.support.waiting import eventually

FAST = BrokerLimits(read_retry_s=0.001)
BOOKIES = ("k1", "k2", "k3")


async def published(made: World, count: int) -> list[MessagePosition]:
    """By an owner that then dies; subscription s has consumed nothing."""
    node = await made.broker("b1", limits=FAST)
    await Subscriber.open(node, initial_position=InitialPosition.EARLIEST)
    publisher = await Publisher.open(node, "p")
    receipts = [await publisher.publish(b"%d" % number) for number in range(count)]
    await made.kill(node)
    return [MessagePosition(one.ledger_id, one.entry_id) for one in receipts]


def damage(made: World, *entries: MessagePosition) -> None:
    for name in BOOKIES:
        made.ground.bookies[name].damaged |= {(one.ledger_id, one.entry_id) for one in entries}


async def held_up(consumer: Subscriber) -> str:
    await eventually(lambda: any(isinstance(event, HeldUp) for event in consumer.events))
    return next(event.reason for event in consumer.events if isinstance(event, HeldUp))


async def skip(node: Node, messages: int) -> int:
    topic = await node.topic()
    return await skip_messages(topic.log, topic.state.subscriptions["s"], messages)


async def test_a_damaged_entry_is_named_and_skipped_by_an_operator() -> None:
    async with world() as made:
        places = await published(made, 10)
        damage(made, places[4], places[5])
        node = await made.broker("b2", limits=FAST)
        consumer = await Subscriber.open(node)
        assert await consumer.receive(4) == [b"0", b"1", b"2", b"3"]
        reason = await held_up(consumer)
        assert f"2 entries are lost, starting at entry 4 of ledger {places[4].ledger_id}:" in reason
        assert "k1" in reason and "to skip their messages (at most 2)" in reason
        assert (await node.topic()).state.subscriptions["s"].view.read_problem == reason
        await (await Publisher.open(node, "p")).publish(b"new")

        await consumer.acknowledge(*map(position_of, consumer.deliveries))
        assert await skip(node, 2) == 2
        assert await consumer.receive(9) == [b"%d" % n for n in (0, 1, 2, 3, 6, 7, 8, 9)] + [b"new"]


async def test_an_intact_entry_between_two_long_holes_is_delivered() -> None:
    async with world() as made:
        places = await published(made, 200)
        damage(made, *places[1:101], *places[102:190])
        node = await made.broker("b2", limits=FAST)
        consumer = await Subscriber.open(node)
        assert await consumer.receive(1) == [b"0"]
        assert "100 entries are lost, starting at entry 1 " in await held_up(consumer)

        await consumer.acknowledge(*map(position_of, consumer.deliveries))
        assert await skip(node, 100) == 100
        assert await consumer.receive(2) == [b"0", b"101"]


async def test_the_next_owner_goes_on_behind_what_was_skipped() -> None:
    async with world() as made:
        places = await published(made, 4)
        damage(made, places[0])
        node = await made.broker("b2", limits=FAST)
        consumer = await Subscriber.open(node)
        await held_up(consumer)
        assert await skip(node, 1) == 1
        await consumer.receive(3)
        await made.kill(node)
        consumer = await Subscriber.open(await made.broker("b3", limits=FAST))
        assert await consumer.receive(3) == [b"1", b"2", b"3"]


@pytest.mark.parametrize("published_while", ["the gap is examined", "the consumer waits"])
async def test_a_lost_end_keeps_no_topic_from_taking_messages(monkeypatch, published_while):
    async with world() as made:
        places = await published(made, 6)
        node = await made.broker("b2", limits=FAST)
        await node.topic()  # which ends the ledger
        await made.kill(node)
        damage(made, *places[3:])
        node = await made.broker("b3", limits=FAST)
        publisher, unsent = await Publisher.open(node, "p"), [b"new"]

        async def examine_and_publish(*arguments):
            hole = await hole_at(*arguments)
            if unsent and published_while == "the gap is examined":
                await publisher.publish(unsent.pop())
            return hole

        monkeypatch.setattr("broker.topic.log.topic_log.hole_at", examine_and_publish)
        consumer = await Subscriber.open(node)
        assert await consumer.receive(3) == [b"0", b"1", b"2"]
        most = 3 * MAX_MESSAGES_A_BATCH
        assert f"to skip their messages (at most {most})" in await held_up(consumer)
        if unsent:
            await publisher.publish(unsent.pop())
        await consumer.acknowledge(*map(position_of, consumer.deliveries))
        assert await skip(node, most) == most
        assert await consumer.receive(4) == [b"0", b"1", b"2", b"new"]


async def test_what_is_intact_before_a_ledger_without_a_record_is_delivered() -> None:
    async with world() as made:
        node = await made.broker("b1", limits=FAST)
        consumer = await Subscriber.open(node, initial_position=InitialPosition.EARLIEST)
        consumer.session.close()
        publisher = await Publisher.open(node, "p")
        for ledger in range(3):
            for number in range(5):
                await publisher.publish(b"%d" % (5 * ledger + number))
            await (await node.topic()).log.managed.roll()
        gone = (await node.topic()).log.managed.record.ledgers[1].ledger_id
        await made.kill(node)
        await made.ground.ledgers.delete(LedgerId(gone))

        node = await made.broker("b2", limits=FAST)
        consumer = await Subscriber.open(node)
        assert await consumer.receive(5) == [b"%d" % number for number in range(5)]
        assert f"there is no ledger {gone}" in await held_up(consumer)
        await consumer.acknowledge(*map(position_of, consumer.deliveries))
        assert await skip(node, 5) == 5
        assert (await consumer.receive(10))[5:] == [b"%d" % number for number in range(10, 15)]


async def test_a_damaged_topic_is_truncated() -> None:
    async with world() as made:
        damage(made, (await published(made, 6))[0])
        node = await made.broker("b2", limits=FAST)
        await node.topic()
        await node.broker.lifecycle.truncate((await node.topic()).name)
        assert not (await node.topic()).log.managed.record.ledgers
        consumer = await Subscriber.open(node)
        await (await Publisher.open(node, "p")).publish(b"new")
        assert await consumer.receive(1) == [b"new"]


async def test_a_topic_that_cannot_be_recovered_is_deleted_by_force_only() -> None:
    async with world() as made:
        name = "persistent://public/default/orders"
        await published(made, 3)
        for bookie in BOOKIES:
            made.ground.bookies[bookie].down = True
        node = await made.broker("b2", limits=FAST)
        with pytest.raises(RecoveryAborted):
            await node.broker.lifecycle.delete(name)
        await node.broker.lifecycle.delete(name, force=True)
        with pytest.raises(TopicNotFound):
            await node.broker.existing_topic(name)
