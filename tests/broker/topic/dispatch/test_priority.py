"""Shared subscriptions deliver higher priorities first, if their topic has the policy."""

from dataclasses import replace
from random import Random

import pytest

from broker.api.requests import InitialPosition, SubscriptionKind
from broker.selector import parse_filter
from broker.settings import BrokerLimits
from broker.topic.retention.truncation import close_ledgers
from magnetar.errors import ConnectionFailed
from tenants.policies import TopicPolicies
from tests.broker.features.transactions.conftest import RELOADS, Transaction, made, reload
from tests.broker.world import Publisher, Subscriber, positions_of, settle
from tests.support.waiting import eventually

__all__ = ["made"]

POLICIES = TopicPolicies(priority_dispatch=True)


@pytest.fixture(params=[1 << 20, 0], ids=["cached", "read"])
async def node(made, request):
    return await made.broker(policies=POLICIES, limits=BrokerLimits(tail_cache_bytes=request.param))


async def publish(node, *names: str, **columns):
    """Publish one batch. The digit at the start of a name is its priority."""
    publisher, priorities = await Publisher.open(node), [int(one[0]) for one in names]
    columns["priorities"] = priorities if any(priorities) else None
    publisher.session.publish(publisher.batch(*map(str.encode, names), **columns))
    await eventually(lambda: bool(publisher.receipts))
    publisher.session.close(permanently=True)
    return publisher.receipts[0]


async def shared(node, **options) -> Subscriber:
    options = {"permits": 0, "initial_position": InitialPosition.EARLIEST, **options}
    return await Subscriber.open(node, shared=True, **options)


async def take(subscriber: Subscriber, count: int) -> list[str]:
    before = len(subscriber.payloads)
    subscriber.session.add_permits(count)
    return [one.decode() for one in (await subscriber.receive(before + count))[before:]]


async def test_an_urgent_message_overtakes_the_rest_of_a_batch(node):
    subscriber = await shared(node)
    await publish(node, "0a", "1a", "0b", "1b", "1c")
    assert await take(subscriber, 1) == ["1a"]

    await publish(node, "0c", "5a", "1d", "5b")

    assert await take(subscriber, 1) == ["5a"]
    assert await take(subscriber, 7) == ["5b", "1b", "1c", "1d", "0a", "0b", "0c"]


async def test_a_redelivery_goes_before_its_own_priority_but_after_a_higher_one(node):
    subscriber = await shared(node)
    await publish(node, "1a")
    await take(subscriber, 1)
    subscriber.session.negative(positions_of(subscriber.deliveries))

    await publish(node, "1b", "2a")

    assert await take(subscriber, 3) == ["2a", "1a", "1b"]


async def test_redeliveries_are_in_the_order_of_their_priorities(node):
    subscriber = await shared(node)
    await publish(node, "0a", "3a", "6a", "3b")
    await publish(node, "7a", "0b")
    assert await take(subscriber, 6) == ["7a", "6a", "3a", "3b", "0a", "0b"]
    await publish(node, "5a", "5b")
    assert await take(subscriber, 1) == ["5a"]

    subscriber.session.negative(positions_of(subscriber.deliveries))
    await publish(node, "9a", "3c")

    expected = ["9a", "7a", "6a", "5a", "5b", "3a", "3b", "3c", "0a", "0b"]
    assert [(await take(subscriber, 1))[0] for _ in expected] == expected


@RELOADS
async def test_the_next_owner_keeps_the_order_over_many_ledgers(node, how):
    random, names = Random(how), []
    subscriber = await shared(node)
    for number in range(40):
        batch = [f"{random.choice('00037')}-{number}-{at}" for at in range(random.randint(1, 3))]
        await publish(node, *batch)
        names += batch
        if number % 15 == 9:
            await close_ledgers((topic := await node.topic()).log)
            await topic.write_checkpoint()
    expected = sorted(names, key=lambda name: -int(name[0]))
    assert await take(subscriber, 5) == expected[:5]
    await subscriber.acknowledge(*positions_of(subscriber.deliveries))

    await reload(node, how)
    successor = await shared(node)

    assert await take(successor, len(names) - 5) == expected[5:]
    await successor.acknowledge(*positions_of(successor.deliveries))
    assert successor.session.backlog_messages == 0


async def test_a_filter_and_a_seek_keep_the_order(node):
    subscriber = await shared(node, filter=parse_filter("red", ""))
    await publish(node, "0a", "2x", "2a", "0x", "4a", tags=["red", "no", "red", "no", "red"])

    assert await take(subscriber, 3) == ["4a", "2a", "0a"]
    await subscriber.session.seek(initial_position=InitialPosition.EARLIEST)
    assert await take(subscriber, 3) == ["4a", "2a", "0a"]


async def test_an_urgent_message_waits_for_its_transaction_and_an_aborted_one_is_skipped(node):
    subscriber = await shared(node)
    await publish(node, "0a", "0b")
    kept, dropped = await Transaction.begin(node), await Transaction.begin(node)
    await kept.send(b"5a", priorities=[5])
    await dropped.send(b"9x", priorities=[9])
    assert await take(subscriber, 1) == ["0a"]

    await dropped.abort()
    await kept.commit()

    assert await take(subscriber, 2) == ["5a", "0b"]


async def test_deleted_ledgers_leave_the_index(node):
    await publish(node, "3a")
    subscriber, topic = await shared(node), await node.topic()
    await topic.truncate()
    assert not topic.log.priorities.priorities
    await reload(node, "crash")
    await publish(node, "0a")

    assert await take(subscriber := await shared(node), 1) == ["0a"]
    assert not (await node.topic()).log.priorities.priorities and not subscriber.ended


@pytest.mark.parametrize("kind", [SubscriptionKind.EXCLUSIVE, SubscriptionKind.KEY_SHARED])
async def test_subscriptions_that_promise_an_order_keep_it(node, kind):
    subscriber = await Subscriber.open(node, kind=kind, permits=0)
    await publish(node, "0a", "9a")

    assert await take(subscriber, 2) == ["0a", "9a"]


async def test_the_policy_applies_to_stored_messages_and_makes_consumers_reconnect(made):
    node = await made.broker()
    subscriber = await shared(node)
    await publish(node, "0a", "0b", "9a")
    assert await take(subscriber, 1) == ["0a"]

    topic = await node.topic()
    topic.follow(replace(topic.policies, priority_dispatch=True), topic.log.managed.policy)
    await settle()

    assert [type(one) for one in subscriber.ended] == [ConnectionFailed]
    assert await take(await shared(node), 3) == ["9a", "0a", "0b"]
