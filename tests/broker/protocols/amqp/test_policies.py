"""Policies that change while a queue has clients."""

import pytest

from magnetar.admin.exchange_values import QueuePolicy
from tests.broker.protocols.amqp.conftest import (
    Inbox,
    count,
    declare,
    drained,
    ours,
    process_events_until,
    publish,
)

pytestmark = [pytest.mark.extended, ours]


@pytest.fixture(scope="module")
def queues(cluster):
    return cluster.sdk_client().admin.queues


@pytest.mark.parametrize("is_temporary", [False, True])
def test_a_running_queue_follows_its_policy(queues, here, there, is_temporary):
    queue, dead = declare(here, is_temporary=is_temporary), declare(here)
    to_dead = {"dead-letter-exchange": "", "dead-letter-routing-key": dead}
    publish(here, queue, b"a", b"b", b"c", b"d")
    there.basic_qos(prefetch_count=1)
    (inbox := Inbox(there, queue)).bodies(1)

    queues.set_policy(QueuePolicy(queue, queue, to_dead))
    there.basic_reject(inbox[0][0].delivery_tag, requeue=False)
    assert inbox.bodies(2) == [b"a", b"b"]
    process_events_until(here, lambda: count(here, dead) == 1)

    queues.set_policy(QueuePolicy(queue, queue, to_dead | {"max-length-bytes": 1}))
    assert count(here, queue) == 1
    queues.set_policy(QueuePolicy(queue, queue, to_dead | {"message-ttl": 1}))
    assert drained(here, queue) == [b"d"]  # it arrived without a time to live
    publish(here, queue, b"short-lived")
    process_events_until(here, lambda: count(here, dead) == 3)
    assert drained(here, dead) == [b"a", b"c", b"short-lived"]

    queues.delete_policy(queue)
    publish(here, queue, b"e", b"f")
    assert count(here, queue) == 2
