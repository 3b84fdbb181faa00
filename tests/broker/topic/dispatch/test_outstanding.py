"""How a subscription's messages move between its queues, its consumers and waiting."""

from dataclasses import dataclass

import pytest

from broker.api.requests import SubscriptionKind
from broker.topic.dispatch.in_flight import Attempt
from broker.topic.dispatch.mode import Mode
from broker.topic.dispatch.outstanding import Outstanding, Piece, Returned
from broker.topic.dispatch.waiting import Wait
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.cursor import Cursor
from broker.topic.state.redelivery import FailureHistory

SHARED = Mode(SubscriptionKind.SHARED)
EXCLUSIVE = Mode(SubscriptionKind.EXCLUSIVE)
HOLDING = Mode(SubscriptionKind.SHARED, hold=True)
FAILED = FailureHistory(1, reason="busy", blocks_key=True)
ALL = 0b111


@dataclass(eq=False)
class Consumer:
    name: str = "c"
    unacknowledged: int = 0
    parked = allows_out_of_order = False


def entry(number):
    """Return an entry with the three ordinals from `3 * number` on."""
    return StoredEntry(7, number, 3 * number, 3, 0, b"")


FIRST, SECOND, THIRD = map(entry, range(3))


def outstanding(mode=SHARED, on_released=lambda _key: None):
    one = Outstanding(mode, on_capacity=lambda _consumer: None, on_released=on_released)
    one.change_mode(mode, lambda _key: [])
    return one


def send(one, stored, mask=ALL, keys=None):
    consumer = Consumer()
    one.sent_part(stored, keys, consumer, mask, Attempt(0, "", 0))
    return consumer


def fail(one, stored, mask=ALL, wait=Wait.READY, due_s=0.0, keys=None):
    """Send a whole entry, and take these of its messages back."""
    consumer = send(one, stored, keys=keys)
    sent, groups = one.take_back(stored.key, consumer, mask)
    returned = Returned(stored.key, sent.first_ordinal, sent.messages, keys, was_in_flight=True)
    for hit, _, _ in groups:
        one.wait(returned, hit, FAILED, wait, due_s)
    return consumer


def drain(one, *, is_queue=False):
    """Take all that can be sent, and return the entry id and mask of each piece."""
    found = []
    while (source := one.next(is_queue=is_queue)) is not None:
        if any(source is queue for queue in one.queues):
            found.append((source[0].entry.entry_id, source[0].mask))
            one.keep_of_first(source, 0)
        else:
            one.queue_ready(source, entry(source.key[1]), is_queue=is_queue)
    return found


def test_a_message_is_tracked_until_it_is_acknowledged():
    one = outstanding()
    consumer = send(one, SECOND)

    one.settle(SECOND.key, 0b101)
    one.settle(SECOND.key, 0b001)
    assert (one.tracked_mask(SECOND.key), one.span_of(SECOND.key)) == (0b010, (3, 3))
    assert (consumer.unacknowledged, one.acknowledged) == (1, 2)

    one.settle(SECOND.key, 0b010)
    assert one.span_of(SECOND.key) is None


def test_the_end_of_what_was_sent_survives_a_redelivery_and_a_restart():
    one = outstanding()
    send(one, SECOND, 0b011)
    send(one, FIRST)

    one.clear()

    assert (one.sent_end, one.in_flight.messages) == (5, 0)


def test_a_returned_message_is_queued_with_its_failure():
    one = outstanding()
    consumer = fail(one, FIRST, 0b010)
    assert (consumer.unacknowledged, one.tracked_mask(FIRST.key)) == (2, ALL)

    one.queue_ready(one.next(is_queue=False), FIRST, is_queue=False)

    assert [*one.redeliveries] == [Piece(FIRST, 0b010, 1, "busy", fresh=False)]
    assert one.has_undelivered and not one.waiting.entries


@pytest.mark.parametrize(
    ("mode", "is_queue", "order"),
    [(SHARED, False, [2, 1]), (SHARED, True, [1, 2]), (EXCLUSIVE, False, [1, 2])],
)
def test_a_redelivery_overtakes_earlier_messages_unless_the_order_counts(mode, is_queue, order):
    one = outstanding(mode)
    fail(one, THIRD)
    one.queue_last([Piece(SECOND, ALL)], is_queue=is_queue)

    assert drain(one, is_queue=is_queue) == [(number, ALL) for number in order]
    assert not one.has_undelivered


def test_a_single_consumer_gets_a_returned_message_before_later_ones():
    one = outstanding(EXCLUSIVE)
    fail(one, FIRST)
    one.queue_last([Piece(SECOND, ALL)], is_queue=False)

    assert drain(one) == [(0, ALL), (1, ALL)]


def test_pieces_that_interleave_are_queued_in_the_order_of_their_messages():
    one = outstanding(EXCLUSIVE)
    one.queue_last([Piece(SECOND, ALL)], is_queue=False)

    one.queue_first([Piece(FIRST, 0b010), Piece(FIRST, 0b101, 1)], is_queue=False)

    assert drain(one) == [(0, 0b001), (0, 0b010), (0, 0b100), (1, ALL)]


def test_a_piece_is_split_before_an_ordinal():
    one = outstanding()
    one.queue_last([Piece(SECOND, ALL)], is_queue=False)

    one.split_first(one.unsent, 5)

    assert drain(one) == [(1, 0b011), (1, 0b100)]


def test_a_delayed_message_is_not_sent_before_it_is_due():
    one = outstanding()
    fail(one, FIRST, wait=Wait.TIME, due_s=10)

    one.release_due(9)
    assert not drain(one) and one.has_undelivered

    one.release_due(10)
    assert drain(one) == [(0, ALL)]


@pytest.mark.parametrize("returned", [0b011, ALL])
def test_a_message_that_is_acknowledged_while_it_waits_is_not_redelivered(returned):
    one = outstanding()
    fail(one, FIRST, returned)

    one.settle(FIRST.key, 0b110)

    assert drain(one) == [(0, 0b001)]


def test_a_cumulative_acknowledgement_settles_what_is_in_flight_and_what_waits():
    released = []
    one = outstanding(EXCLUSIVE, released.append)
    fail(one, FIRST)
    send(one, SECOND)

    one.settle_below(5)

    assert (one.tracked_mask(FIRST.key), one.tracked_mask(SECOND.key)) == (0, 0b100)
    assert released == [FIRST.key]


def test_a_skipped_range_stays_with_the_consumer_that_has_it():
    one = outstanding()
    fail(one, FIRST, 0b110)

    one.settle_range(0, 2)

    assert (one.in_flight.mask_of(FIRST.key), drain(one)) == (0b001, [(0, 0b100)])


def test_what_the_cursor_has_acknowledged_is_settled_and_not_put_back():
    one, cursor = outstanding(), Cursor()
    fail(one, FIRST)
    one.queue_ready(one.next(is_queue=False), FIRST, is_queue=False)
    fail(one, SECOND, 0b011)
    cursor.add_mask(0, 0b101_010)

    one.settle_acknowledged(cursor)
    one.put_back_redeliveries(cursor)

    assert not (one.in_flight.messages or one.redeliveries)
    assert drain(one) == [(0, 0b101), (1, 0b010)]


def test_dead_lettering_begins_once_and_its_message_is_tracked_until_it_ends():
    one = outstanding()
    fail(one, FIRST, 0b010, Wait.DEAD_LETTER)

    (part,) = one.take_exhausted(one.first_exhausted())

    assert (part.mask, one.first_exhausted(), drain(one)) == (0b010, None, [])
    assert one.tracked_mask(FIRST.key) == ALL


def test_a_forgotten_entry_is_reported_until_dispatch_restarts():
    one = outstanding()
    send(one, FIRST)
    send(one, SECOND)

    one.forget_oldest()
    assert one.has_untracked and one.span_of(FIRST.key) is None and one.span_of(SECOND.key)

    one.clear()
    assert not one.has_untracked


def test_a_failed_message_holds_its_key_until_it_is_acknowledged():
    one, keys = outstanding(HOLDING), ["a", "b", None]
    one.route(keys, ALL, lambda _consumer: 9)
    fail(one, FIRST, 0b101, Wait.TIME, 10, keys)
    assert one.route(keys, ALL, lambda _consumer: 9).aside == 0b001

    one.settle(FIRST.key, 0b001)

    assert one.route(keys, ALL, lambda _consumer: 9).aside == 0
