"""The time to live begins when no transaction hides a message any more."""

from random import Random

import pytest

from broker.topic.state.release_times import SPARE_RELEASES, ReleaseTimes
from broker.topic.state.transaction_records import MessagesReleased
from tenants.policies import TopicPolicies
from tests.broker.features.transactions.conftest import Transaction, publish, reload
from tests.broker.features.transactions.subscribed import backlog, received
from tests.broker.topic.subscriptions.expiring import MINUTE, maintained
from tests.broker.world import Subscriber
from tests.support.waiting import eventually


@pytest.mark.parametrize("how", ["stays", "crash", "snapshot", "unload"])
@pytest.mark.parametrize("commits", [True, False])
async def test_hidden_messages_get_their_whole_time_after_the_outcome(made, how, commits):
    node = await made.broker(policies=MINUTE)
    (await Subscriber.open(node)).session.close()
    await publish(node, b"before")
    await (transaction := await Transaction.begin(node)).send(b"inside")
    await publish(node, b"behind")
    node.clock.wall_offset_ms = 100_000
    await maintained(node)
    assert await backlog(node) == 2

    await (transaction.commit() if commits else transaction.abort())
    if how != "stays":
        await reload(node, how)
    node.clock.wall_offset_ms = 150_000
    await maintained(node)
    subscriber = await Subscriber.open(node)
    await node.stop_expecting_consumers()
    assert await subscriber.receive(1 + commits) == [*[b"inside"] * commits, b"behind"]

    subscriber.session.close()
    node.clock.wall_offset_ms = 161_000
    await maintained(node)
    await maintained(node)
    assert await backlog(node) == 0


async def test_a_message_with_its_own_time_is_no_dead_letter_at_the_commit(made):
    node = await made.broker(policies=TopicPolicies(dead_letter_expired=True))
    subscriber = await Subscriber.open(node)
    await (transaction := await Transaction.begin(node)).send(b"a", expires_after_ms=[60_000])
    node.clock.wall_offset_ms = 100_000

    await transaction.commit()

    assert await subscriber.receive(1) == [b"a"]


async def test_a_pending_message_does_not_expire_until_the_abort(made):
    node = await made.broker(policies=MINUTE)
    subscriber, (a, *_) = await received(node)
    await (transaction := await Transaction.begin(node)).acknowledge(a)
    subscriber.session.close()
    node.clock.wall_offset_ms = 100_000
    await maintained(node)
    assert await backlog(node) == 1

    await transaction.abort()
    await Subscriber.open(node)

    subscription = (await node.topic()).subscription_named("s")
    await eventually(lambda: not subscription.backlog.messages)


def test_many_releases_are_merged_to_slightly_later_ones():
    random, times, exact, now_ms = Random(1), ReleaseTimes(), [], 0
    for _ in range(20_000):
        now_ms += random.randrange(200)
        first = max(len(exact) - random.randrange(3), 0)
        exact[first:] = [now_ms] * (len(exact) + 1 - first)
        times.add(MessagesReleased(first, len(exact), now_ms))

    assert len([*times]) < 4 * SPARE_RELEASES
    for ordinal, time_ms in enumerate(exact):
        assert time_ms <= times.time_ms(ordinal) <= time_ms + (now_ms - time_ms) / 30
