"""Acknowledgements that take effect with their transaction."""

from dataclasses import replace

import pytest

from broker.api.requests import InitialPosition, SubscriptionKind
from broker.settings import BrokerLimits, TransactionLimits
from broker.topic.dispatch.outcomes import OutcomeHandler
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    TransactionAborted,
    TransactionConflict,
)
from tenants.policies import UNLIMITED, TopicPolicies
from tests.broker.features.transactions.conftest import RELOADS, Transaction, reload
from tests.broker.features.transactions.subscribed import backlog, in_entries, received
from tests.broker.world import Publisher, Subscriber, positions_of, settle
from tests.support.waiting import eventually

KINDS = pytest.mark.parametrize("kind", [SubscriptionKind.SHARED, SubscriptionKind.KEY_SHARED])


@KINDS
async def test_a_commit_acknowledges_and_an_abort_redelivers(node, kind):
    subscriber, (a, b, _) = await received(node, kind=kind)
    kept, dropped = await Transaction.begin(node), await Transaction.begin(node)
    for _ in range(2):
        await kept.acknowledge(a)
    await dropped.acknowledge(b)
    assert await backlog(node) == 3

    await kept.commit()
    await dropped.abort()

    assert (await subscriber.receive(4))[3:] == [b"b"]
    assert (subscriber.deliveries[-1].redelivery_count, await backlog(node)) == (1, 2)


@KINDS
@pytest.mark.parametrize("how", ["leave", "crash", "snapshot", "unload"])
@pytest.mark.parametrize("commits", [True, False])
async def test_a_pending_message_waits_for_the_outcome(node, kind, how, commits):
    subscriber, (a, b, _) = await received(node, kind=kind)
    transaction = await Transaction.begin(node)
    await transaction.acknowledge(a, b)
    subscriber.session.close() if how == "leave" else await reload(node, how)

    successor = await Subscriber.open(node, kind=kind)
    await node.stop_expecting_consumers()
    await successor.receive(1)
    await settle()
    assert successor.payloads == [b"c"]
    await (transaction.commit() if commits else transaction.abort())

    assert await successor.receive(1 if commits else 3) == [b"c", *[b"a", b"b"] * (not commits)]
    await reload(node, "crash")
    assert await backlog(node) == (1 if commits else 3)


async def test_later_messages_of_a_key_wait_for_a_pending_one_whose_consumer_has_left(node):
    subscriber = await Subscriber.open(node, kind=SubscriptionKind.KEY_SHARED)
    publisher = await Publisher.open(node)
    publisher.session.publish(publisher.batch(b"1", b"2", b"other", partition_keys=["k", "k", "o"]))
    await subscriber.receive(3)
    transaction = await Transaction.begin(node)
    await transaction.acknowledge(*positions_of(subscriber.deliveries, b"1"))
    subscriber.session.close()

    successor = await Subscriber.open(node, kind=SubscriptionKind.KEY_SHARED)
    assert await successor.receive(1) == [b"other"]
    await transaction.abort()
    await successor.receive(2)
    await successor.acknowledge(*positions_of(successor.deliveries))

    assert await successor.receive(3) == [b"other", b"1", b"2"]


@RELOADS
async def test_a_message_counts_for_one_transaction_and_a_refused_request_reserves_nothing(
    node, how
):
    subscriber, (a, b, c) = await received(node, shared=True)
    first, second, third = [await Transaction.begin(node) for _ in range(3)]
    await first.acknowledge(a)
    await subscriber.acknowledge(b)
    await reload(node, how)

    for taken in (a, b):
        with pytest.raises(TransactionConflict):
            await second.acknowledge(c, taken)
    await third.acknowledge(c)
    await first.commit()
    with pytest.raises(TransactionConflict):
        await second.acknowledge(a)
    await second.abort()
    with pytest.raises(TransactionAborted):
        await second.acknowledge(a)


async def test_a_cumulative_acknowledgement_covers_the_earlier_messages(node):
    _, (a, b, _) = await received(node)
    first, second = await Transaction.begin(node), await Transaction.begin(node)
    await first.acknowledge(cumulative=b)

    with pytest.raises(TransactionConflict):
        await second.acknowledge(a)
    await first.commit()

    assert await backlog(node) == 1


async def test_a_cumulative_acknowledgement_continues_within_a_batch(node):
    _, (a, *_) = await received(node)
    for mask, left in ((0b001, 2), (0b111, 0)):
        transaction = await Transaction.begin(node)
        await transaction.acknowledge(cumulative=replace(a, batch_mask=mask))
        await transaction.commit()
        assert await backlog(node) == left

        with pytest.raises(TransactionConflict):
            await (await Transaction.begin(node)).acknowledge(cumulative=a)


@pytest.mark.parametrize("kind", [*KINDS.args[1], SubscriptionKind.FAILOVER])
@pytest.mark.parametrize("commits", [True, False])
async def test_a_message_that_became_pending_after_its_consumer_left_waits_too(node, kind, commits):
    subscriber, publisher = await Subscriber.open(node, kind=kind), await Publisher.open(node)
    publisher.session.publish(publisher.batch(b"a", b"b", partition_keys=["a", "b"]))
    await subscriber.receive(2)
    subscriber.session.close()
    transaction = await Transaction.begin(node)
    await transaction.acknowledge(*positions_of(subscriber.deliveries, b"a"))

    successor = await Subscriber.open(node, kind=kind)
    assert await successor.receive(1) == [b"b"]
    await (transaction.commit() if commits else transaction.abort())

    assert await successor.receive(1 if commits else 2) == [b"b", *[b"a"] * (not commits)]
    assert await backlog(node) == (1 if commits else 2)


@RELOADS
async def test_a_cumulative_acknowledgement_conflicts_with_one_that_the_last_owner_took(node, how):
    _, (a, b) = await in_entries(node, b"a", b"b")
    first, second = await Transaction.begin(node), await Transaction.begin(node)
    await first.acknowledge(a)
    await reload(node, how)

    with pytest.raises(TransactionConflict):
        await second.acknowledge(cumulative=b)


@pytest.mark.parametrize("commits", [True, False])
async def test_a_cumulative_acknowledgement_covers_what_the_last_owner_delivered(node, commits):
    _, (a, b, _) = await in_entries(node, b"a", b"b", b"c")
    first, second = await Transaction.begin(node), await Transaction.begin(node)
    await reload(node, "unload")
    for _ in range(2):
        await first.acknowledge(cumulative=b)
    await reload(node, "unload")

    with pytest.raises(TransactionConflict):
        await second.acknowledge(a)
    successor = await Subscriber.open(node)
    assert await successor.receive(1) == [b"c"]
    await first.acknowledge(a) if commits else None
    await (first.commit() if commits else first.abort())

    assert await successor.receive(1 if commits else 3) == [b"c", *[b"a", b"b"] * (not commits)]
    assert await backlog(node) == (1 if commits else 3)


async def test_an_abort_redelivers_a_message_that_dispatch_no_longer_tracks(made):
    policies = TopicPolicies(max_unacked_messages_per_consumer=UNLIMITED)
    node = await made.broker(policies=policies, limits=BrokerLimits(in_flight_entries=1))
    subscriber, (a, *_) = await in_entries(node, b"a", b"b", b"c")
    transaction = await Transaction.begin(node)
    await transaction.acknowledge(a)

    await transaction.abort()

    assert [type(one) for one in subscriber.ended] == [ConnectionFailed]
    again = await Subscriber.open(node)
    assert await again.receive(3) == [b"a", b"b", b"c"]
    assert [one.redelivery_count for one in again.deliveries] == [1, 0, 0]


async def test_a_message_that_is_becoming_a_dead_letter_cannot_be_acknowledged(node, monkeypatch):
    monkeypatch.setattr(OutcomeHandler, "dead_letter", lambda *_: None)
    subscriber, (a, *_) = await received(node, shared=True, max_deliveries=1)
    subscriber.session.redeliver([a])

    with pytest.raises(TransactionConflict, match="dead letter"):
        await (await Transaction.begin(node)).acknowledge(a)


async def test_a_shared_subscription_refuses_a_cumulative_acknowledgement(node):
    _, (a, *_) = await received(node, shared=True)

    with pytest.raises(InvalidArgument, match="cumulatively"):
        await (await Transaction.begin(node)).acknowledge(cumulative=a)


async def test_a_seek_cancels_pending_acknowledgements(node):
    subscriber, positions = await received(node)
    transaction = await Transaction.begin(node)
    await transaction.acknowledge(*positions)

    await (await node.topic()).subscription_named("s").seek(None, InitialPosition.EARLIEST, 0)
    await eventually(lambda: len(subscriber.payloads) == 6)
    await transaction.commit()

    assert await backlog(node) == 3


async def test_pending_acknowledgements_are_limited(made):
    node = await made.broker(transactions=TransactionLimits(max_acknowledged_entries=1))
    _, (a, b, _) = await received(node)
    first, second = await Transaction.begin(node), await Transaction.begin(node)
    await first.acknowledge(a)

    with pytest.raises(InvalidArgument, match="max_acknowledged_entries"):
        await second.acknowledge(b)
    await first.commit()
    await second.acknowledge(b)
