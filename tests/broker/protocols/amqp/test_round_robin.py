"""A queue's consumers take turns message by message, however the messages were batched."""

import pytest

from tests.broker.protocols.amqp.conftest import (
    Inbox,
    count,
    declare,
    process_events_until,
    publish,
)

pytestmark = pytest.mark.extended


class Workers:
    """Consumers on one connection, each with a channel of its own."""

    def __init__(self, connection, queue, prefetch_counts, priorities=None) -> None:
        self._queue, self._publisher, self._published = queue, connection.channel(), 0
        self._publisher.tx_select()  # so that a burst is stored as one entry
        self.inboxes = []
        for number, prefetch_count in enumerate(prefetch_counts):
            channel = connection.channel()
            channel.basic_qos(prefetch_count=prefetch_count)
            arguments = {"x-priority": priorities[number]} if priorities else None
            self.inboxes.append(Inbox(channel, queue, arguments=arguments))

    def burst(self, messages: int) -> None:
        count(self._publisher, self._queue)  # the owner has handled the earlier requests
        first, self._published = self._published, self._published + messages
        publish(self._publisher, self._queue, *(b"%d" % x for x in range(first, self._published)))
        self._publisher.tx_commit()

    def shares(self, total: int) -> list[list[int]]:
        process_events_until(self._publisher, lambda: sum(map(len, self.inboxes)) >= total)
        return [[int(body) for _, _, body in one] for one in self.inboxes]


@pytest.mark.parametrize("arguments", [{}, {"max_priority": 3}], ids=["plain", "priorities"])
def test_a_burst_is_shared_message_by_message(connect, here, arguments):
    workers = Workers(connect(1), declare(here, **arguments), [250] * 4)

    workers.burst(42)
    workers.burst(38)

    assert workers.shares(80) == [[*range(first, 80, 4)] for first in range(4)]


def test_a_full_consumer_is_skipped(connect, here):
    workers = Workers(connect(), declare(here), [1, 3, 0])

    workers.burst(10)

    assert workers.shares(10) == [[0], [1, 3, 5], [2, 4, 6, 7, 8, 9]]


def test_a_higher_priority_is_served_until_it_is_full(connect, here):
    workers = Workers(connect(), declare(here), [9, 2, 9, 3], priorities=[0, 5, 0, 5])

    workers.burst(9)

    assert workers.shares(9) == [[5, 7], [0, 2], [6, 8], [1, 3, 4]]


@pytest.mark.parametrize(
    ("queue_type", "expected"), [("classic", [[0, 2], [1]]), ("quorum", [[0], [1, 2]])]
)
def test_the_place_of_a_consumer_that_was_full(connect, here, queue_type, expected):
    workers = Workers(connect(), declare(here, queue_type=queue_type), [1, 9])
    workers.burst(2)
    workers.shares(2)

    workers.inboxes[0].channel.basic_ack(1)
    workers.inboxes[0].channel.basic_qos(prefetch_count=1)
    workers.burst(1)

    assert workers.shares(3) == expected


@pytest.mark.parametrize("arguments", [{}, {"max_priority": 3}], ids=["plain", "priorities"])
def test_requeued_messages_are_shared_in_their_order(connect, here, arguments):
    connection, queue = connect(), declare(here, **arguments)
    leaving = Workers(connection, queue, [0])
    leaving.burst(8)
    leaving.shares(8)
    channel = leaving.inboxes[0].channel
    for tag in (2, 5):  # their delivery counts then differ from those of the others
        channel.basic_nack(tag)
    leaving.shares(10)
    workers = Workers(connection, queue, [9] * 3)
    count(channel, queue)

    channel.close()

    assert workers.shares(8) == [[0, 3, 6], [1, 4, 7], [2, 5]]
