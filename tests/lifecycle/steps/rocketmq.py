"""Applications that use RocketMQ's protocol."""

from __future__ import annotations

from functools import partial

from broker.protocols.rocketmq import service_pb2 as pb
from magnetar.topic import TopicName
from tests.broker.protocols.rocketmq.raw import Refused, connected
from tests.lifecycle.model import Topic, colour_of
from tests.lifecycle.sites import KEY
from tests.lifecycle.steps.registry import open_topics, step
from tests.lifecycle.verdict import MANUAL, Violation, attempts
from tests.lifecycle.world import PRODUCER, World, full

RETRIABLE = ("INTERNAL_SERVER_ERROR", "PROXY_TIMEOUT")


def _producer(world: World, name: TopicName):
    address = world.random.choice(world.active.rocketmq_addresses)
    return connected(address, KEY.sign({"sub": PRODUCER}), f"{name.tenant}/{name.namespace}")


async def _retried(call):
    async for _ in attempts():
        try:
            return await call()
        except Refused as error:
            if error.code not in RETRIABLE:
                raise
            problem = error
    raise Violation(MANUAL, f"a RocketMQ client keeps failing: {problem}")


def _fields(number: int) -> dict:
    colour = colour_of(number)
    return {"body": b"%d" % number, "properties": {"colour": colour}, "tag": colour}


@step(2, open_topics)
async def publish_with_rocketmq(world: World, topic: Topic) -> None:
    """Send FIFO messages in one request."""
    numbers, name = (
        world.new_messages(topic, world.random.randint(1, 8)),
        TopicName.parse(full(topic)),
    )
    async with _producer(world, name) as raw:
        messages = [
            raw.message(name.local, **_fields(number), message_group=f"key-{number % 7}")
            for number in numbers
        ]
        await _retried(lambda: raw.send_all(messages))
    world.model.confirm(topic, numbers)


@step(2, open_topics)
async def decide_half_messages(world: World, topic: Topic) -> None:
    """Leave two half messages undecided. Another producer commits one, and rolls back the other."""
    name = TopicName.parse(full(topic))
    [committed], rolled_back = world.new_messages(topic, 1), world.new_number()
    left = {committed: pb.COMMIT, rolled_back: pb.ROLLBACK}
    async with _producer(world, name) as raw:
        halves = [raw.message(name.local, **_fields(n), message_type=pb.TRANSACTION) for n in left]
        await _retried(lambda: raw.send_all(halves))
    if world.chance(0.5):
        await world.admin.topics.unload(name.full)
    async with _producer(world, name) as raw, raw.telemetry(name.local) as stream:
        while left:
            question = await stream.question()
            if resolution := left.pop(int(question.message.body), None):
                await _retried(partial(raw.end, name.local, question.transaction_id, resolution))
    async for _ in attempts():  # the model has a message in the log as soon as it is confirmed
        if await world.admin.schedule.count(name.full) <= len(topic.delayed):
            break
    world.model.confirm(topic, [committed])
