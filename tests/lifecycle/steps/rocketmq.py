"""Applications that use RocketMQ's protocol."""

import time
from functools import partial

from broker.protocols.rocketmq import service_pb2 as pb
from broker.settings import PullLimits
from magnetar.topic import TopicName
from tests.broker.protocols.rocketmq.raw import Refused, connected
from tests.lifecycle.model import Filter, Topic, colour_of
from tests.lifecycle.sites import KEY
from tests.lifecycle.steps.registry import open_topics, step
from tests.lifecycle.verdict import LOST, MANUAL, Violation, attempts, listed, repeat_check, require
from tests.lifecycle.world import NAMESPACE, PRODUCER, SUBSCRIPTIONS, World, full

RETRIABLE = ("INTERNAL_SERVER_ERROR", "PROXY_TIMEOUT")
GROUP = "rollout"


def _client(world: World, name: TopicName, role: str = PRODUCER):
    address = world.random.choice(world.active.rocketmq_addresses)
    return connected(address, KEY.sign({"sub": role}), f"{name.tenant}/{name.namespace}")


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
    async with _client(world, name) as raw:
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
    async with _client(world, name) as raw:
        halves = [raw.message(name.local, **_fields(n), message_type=pb.TRANSACTION) for n in left]
        await _retried(lambda: raw.send_all(halves))
    if world.chance(0.5):
        await world.admin.topics.unload(name.full)
    async with _client(world, name) as raw, raw.telemetry(name.local) as stream:
        while left:
            question = await stream.question()
            if resolution := left.pop(int(question.message.body), None):
                await _retried(partial(raw.end, name.local, question.transaction_id, resolution))
    async for _ in attempts():  # the model has a message in the log as soon as it is confirmed
        if await world.admin.schedule.count(name.full) <= len(topic.delayed):
            break
    world.model.confirm(topic, [committed])


@step(2, open_topics)
async def deploy_a_rocketmq_group(world: World, topic: Topic) -> None:
    """Start a group at the end, and change its filter and order while its old consumer runs."""
    name, role = TopicName.parse(full(topic)), SUBSCRIPTIONS[0]

    async def choose_order() -> None:
        order = world.random.choice(("key", "fifo", "none"))
        policies = {"rocketmq_group_order": f"{GROUP}:{order}", "rocketmq_group_start": "latest"}
        await world.admin.policies.set(policies, namespace=NAMESPACE)

    async def consume(raw, colours: tuple[str, ...], **wanted: str) -> None:
        while found := await _retried(lambda: raw.receive(name.local, GROUP, **wanted)):
            wrong = [one.body for one in found if one.system_properties.tag not in colours]
            require(not wrong, MANUAL, f"a consumer with {wanted} got {wrong}")
            await _retried(lambda: raw.ack(*found, group=GROUP))
            missing.difference_update(int(one.body) for one in found)

    async def consume_old() -> None:
        nonlocal old_polled_s
        started_s = time.monotonic()
        await consume(old, Filter.NONE.colours, tags="red || blue")
        if time.monotonic() - old_polled_s >= PullLimits().idle_s:  # it may have stopped counting
            missing.difference_update(Filter.RED.passing(missing))
        old_polled_s = started_s

    async def has_all() -> None:
        await consume(new, Filter.BLUE.colours, sql="TAGS STARTSWITH 'bl'")
        await consume_old()
        require(not missing, LOST, f"the group {GROUP} of {topic} lacks {listed(missing)}")

    missing: set[int] = set()
    old_polled_s = 0.0
    await choose_order()
    async with _client(world, name, role) as old, _client(world, name, role) as new:
        await consume_old()
        for _ in range(2):
            before = {*topic.sent}
            await world.publish(topic, 8)
            missing |= topic.sent - before
            if world.chance(0.5):
                await world.admin.topics.unload(name.full)
            await choose_order()
            await repeat_check(has_all)
    await world.admin.subscriptions.delete(name.full, GROUP, force=True)
