"""Taking one message ends as soon as its outcome is known, and leaves no permit behind."""

import asyncio
from dataclasses import dataclass, replace

import pytest

from broker.settings import BrokerLimits
from broker.topic.subscriptions.queue_operations import QueueOperations
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.topic import Topic
from magnetar.errors import EntryUnknown
from tests.broker.world import Node, Publisher, Subscriber, settle, world
from tests.support.waiting import eventually

NEVER_S = 3_600


@dataclass
class Queue:
    """A shared subscription with the messages a and b, and a consumer without permits."""

    node: Node
    topic: Topic
    subscription: Subscription
    getter: Subscriber

    async def take(self, timeout_s: float = NEVER_S) -> asyncio.Task[None]:
        operations = QueueOperations(self.subscription, self.topic.log, self.node.clock)
        taking = operations.take_one(self.getter.session, timeout_s=timeout_s, offloaded_s=NEVER_S)
        task = asyncio.create_task(taking)
        await settle()
        return task

    async def received(self, task: asyncio.Task[None]) -> list[bytes]:
        await eventually(task.done)
        task.result()
        assert not self.getter.session.has_permits
        return self.getter.payloads

    def limit_rate(self, messages: int) -> None:
        policies = replace(
            self.topic.policies, dispatch_rate_messages=messages, dispatch_rate_period_s=NEVER_S
        )
        self.topic.follow(policies, self.topic.log.managed.policy)


@pytest.fixture
async def queue():
    async with world() as cluster:
        node = await cluster.broker(limits=BrokerLimits(read_retry_s=0.01))
        getter = await Subscriber.open(node, permits=0, shared=True)
        publisher = await Publisher.open(node)
        await publisher.publish(b"a", b"b")
        topic = await node.topic()
        yield Queue(node, topic, topic.subscription_named("s"), getter)


@pytest.fixture
async def throttled(queue):
    """A queue whose rate limit has let a through, and holds up b."""
    queue.limit_rate(1)
    assert await queue.received(await queue.take()) == [b"a"]
    return queue


async def test_each_call_takes_one_message_until_none_is_ready(queue):
    for expected in ([b"a"], [b"a", b"b"], [b"a", b"b"]):
        assert await queue.received(await queue.take()) == expected


async def test_a_message_is_taken_once_the_rate_allows_it(throttled):
    task = await throttled.take()
    assert not task.done()

    throttled.limit_rate(0)

    assert await throttled.received(task) == [b"a", b"b"]


async def test_a_message_that_stays_held_up_is_left_at_the_timeout(throttled):
    assert await throttled.received(await throttled.take(timeout_s=0.02)) == [b"a"]


@pytest.mark.parametrize("event", ["topic closes", "consumer closes", "message is discarded"])
async def test_the_wait_ends_when_no_message_can_come(throttled, event):
    task = await throttled.take()
    assert not task.done()

    if event == "topic closes":
        throttled.topic.abandon()
    elif event == "consumer closes":
        throttled.getter.session.close()
    else:
        throttled.subscription.acknowledging.acknowledge_range(1, 2)

    assert await throttled.received(task) == [b"a"]


async def test_a_cancelled_call_takes_no_message_later(throttled):
    task = await throttled.take()
    assert task.cancel()
    await eventually(task.cancelled)

    throttled.limit_rate(0)
    await settle()

    assert throttled.getter.payloads == [b"a"]


async def test_a_failing_read_is_awaited_beyond_the_timeout(queue, monkeypatch):
    async def fail(*_arguments):
        raise EntryUnknown("no bookie responds")

    with monkeypatch.context() as patch:
        patch.setattr(queue.topic.log, "cached", lambda *_position: None)
        patch.setattr(queue.topic.log, "read", fail)
        task = await queue.take(timeout_s=0)
        await eventually(lambda: queue.subscription.view.read_problem)
        assert not task.done()

    assert await queue.received(task) == [b"a"]


async def test_a_read_that_ends_just_at_the_timeout_still_delivers(queue, monkeypatch):
    read = queue.topic.log.read

    async def read_until_timeout(*arguments):
        entries = await read(*arguments)
        queue.subscription.dispatcher.activity.wake()  # as the timer does, ahead of the next turn
        return entries

    monkeypatch.setattr(queue.topic.log, "cached", lambda *_position: None)
    monkeypatch.setattr(queue.topic.log, "read", read_until_timeout)

    assert await queue.received(await queue.take(timeout_s=0)) == [b"a"]
