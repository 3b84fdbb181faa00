"""Cumulative acknowledgements after an abort, from clients that keep their prefetched messages."""

from dataclasses import replace
from random import Random

import pytest

from broker.api.requests import InitialPosition, Joining, Repositioned
from broker.topic.state.transaction_state import Ranges
from magnetar.dead_letter import ABORTED_REASON
from magnetar.errors import TransactionConflict
from tests.broker.features.transactions.conftest import RELOADS, Transaction, publish, reload
from tests.broker.features.transactions.subscribed import backlog, in_entries
from tests.broker.world import Publisher, Subscriber, positions_of, settle
from tests.support.waiting import eventually

INPUTS = b"a", b"b", b"c", b"d"


async def abort_through(node, last):
    transaction = await Transaction.begin(node)
    await transaction.acknowledge(cumulative=last)
    await transaction.abort()


async def commit_through(node, last):
    transaction = await Transaction.begin(node)
    await transaction.acknowledge(cumulative=last)
    await transaction.commit()


@pytest.mark.parametrize("in_transaction", [True, False])
@pytest.mark.parametrize("how", ["cumulative", "individual", "returned"])
async def test_a_prefetched_message_does_not_cover_aborted_ones(node, how, in_transaction):
    subscriber, (a, b, _, d) = await in_entries(node, *INPUTS)
    if how == "cumulative":
        await abort_through(node, b)
    elif how == "individual":
        await (transaction := await Transaction.begin(node)).acknowledge(a, b)
        await transaction.abort()
    else:
        subscriber.session.negative([a, b], reason=ABORTED_REASON)
    assert (await subscriber.receive(6))[4:] == [b"a", b"b"]

    for last, left in ((d, 2), (b, 0)):
        if in_transaction:
            await commit_through(node, last)
        else:
            assert await subscriber.acknowledge(cumulative=last) is None
        assert await backlog(node) == left


async def test_a_message_that_follows_the_redelivery_covers_it(node):
    subscriber, (_, b, *_) = await in_entries(node, *INPUTS)
    await abort_through(node, b)
    await publish(node, b"e")
    assert (await subscriber.receive(7))[4:] == [b"a", b"b", b"e"]

    await commit_through(node, *positions_of(subscriber.deliveries, b"e"))

    assert await backlog(node) == 0


async def test_a_pulsar_client_may_name_the_aborted_entry_for_a_part_of_the_next_batch(node):
    subscriber = await Subscriber.open(node, whole_entries=True)
    publisher = await Publisher.open(node)
    await publisher.publish(b"a")
    publisher.session.publish(publisher.batch(b"b", b"c"))
    await subscriber.receive(3)
    a, _, c = positions_of(subscriber.deliveries)
    await abort_through(node, a)

    for last, left in ((a, 3), (c, 1), (a, 0)):
        await subscriber.acknowledge(cumulative=last)
        assert await backlog(node) == left


async def test_an_older_sdk_is_refused_and_gets_everything_again_in_a_new_epoch(node):
    subscriber = await Subscriber.open(node, reports_begun=True)
    await publish(node, *INPUTS)
    await subscriber.receive(4)
    _, b, _, d = (replace(one, epoch=0) for one in positions_of(subscriber.deliveries))
    await abort_through(node, b)
    await subscriber.receive(6)

    for why in ("overtaken", "before a seek"):
        with pytest.raises(TransactionConflict, match=why):
            await commit_through(node, d)

    assert ((await subscriber.receive(10))[6:], subscriber.events) == ([*INPUTS], [Repositioned(1)])
    await commit_through(node, replace(d, epoch=1))
    assert await backlog(node) == 0


async def test_a_second_abort_does_not_unprotect_the_first(node):
    subscriber, (_, b, _, d) = await in_entries(node, *INPUTS)
    await abort_through(node, b)
    await abort_through(node, d)

    await subscriber.acknowledge(cumulative=d)

    assert await backlog(node) == 2


async def test_the_inputs_of_an_open_transaction_are_left_out_too(node):
    subscriber, (_, b, _, d) = await in_entries(node, *INPUTS)
    await (transaction := await Transaction.begin(node)).acknowledge(cumulative=b)

    await subscriber.acknowledge(cumulative=d)
    await transaction.abort()

    assert (await subscriber.receive(6))[4:] == [b"a", b"b"]


@RELOADS
@pytest.mark.parametrize("moves_first", [True, False])
async def test_the_next_owner_protects_them(node, how, moves_first):
    _, (_, b, _, d) = await in_entries(node, *INPUTS)
    if moves_first:
        await reload(node, how)
    await abort_through(node, b)
    await reload(node, how)
    again = await Subscriber.open(node, joining=Joining.RECONNECTING)
    await node.stop_expecting_consumers()
    await again.receive(4)

    with pytest.raises(TransactionConflict, match="overtaken"):
        await commit_through(node, d)
    await again.acknowledge(cumulative=d)
    assert await backlog(node) == 2
    await commit_through(node, b)
    assert await backlog(node) == 0


async def test_an_abort_at_the_next_owner_causes_no_conflicts_for_prefetched_messages(node):
    _, (_, b, c, d) = await in_entries(node, *INPUTS)
    await reload(node, "unload")
    again = await Subscriber.open(node, joining=Joining.RECONNECTING)
    await node.stop_expecting_consumers()
    await again.receive(4)
    await abort_through(node, b)

    for last in (c, d):
        await commit_through(node, last)

    assert await backlog(node) == 2


async def test_the_next_owner_protects_what_a_client_returns_after_a_move(node):
    _, (a, b, _, d) = await in_entries(node, *INPUTS)
    await reload(node, "unload")
    again = await Subscriber.open(node, permits=0, joining=Joining.RECONNECTING)

    again.session.negative([a, b], reason=ABORTED_REASON)
    await eventually((await node.topic()).subscription_named("s").progress.aborted.snapshot)
    await again.acknowledge(cumulative=d)

    assert await backlog(node) == 2


@pytest.mark.parametrize("how", ["new consumer", "redeliver all", "seek", "return refused ones"])
async def test_a_client_that_starts_again_covers_them(node, how):
    subscriber, positions = await in_entries(node, *INPUTS)
    await abort_through(node, positions[1])
    if how == "new consumer":
        subscriber.session.close()
        await Subscriber.open(node)
    elif how == "redeliver all":
        subscriber.session.redeliver_all(counted=False)
    elif how == "seek":
        await subscriber.session.seek(None, InitialPosition.EARLIEST)
    else:
        subscriber.session.negative(positions, reason=ABORTED_REASON)
    await settle()
    await (await node.topic()).write_checkpoint()
    await reload(node, "crash")

    await commit_through(node, positions[3])

    assert await backlog(node) == 0


def test_ranges_agree_with_a_bitmap():
    random = Random(1)
    for _ in range(200):
        mask, ranges = random.getrandbits(12), Ranges()
        ranges.add_mask(100, mask)
        outside = [one for gap in ranges.outside(102, 110) for one in range(*gap)]

        assert ranges.mask(102, 8) == mask >> 2 & 0xFF
        assert outside == [one for one in range(102, 110) if not mask >> one - 100 & 1]
