"""Calls that must be refused, and must then have changed nothing."""

from dataclasses import replace

from magnetar import ConsumerType, InitialPosition
from magnetar.errors import (
    ConsumerBusy,
    InvalidArgument,
    ResourceExists,
    ResourceInUse,
    SubscriptionNotFound,
    TopicTerminated,
    Unauthorized,
)
from tests.lifecycle.checks import refused
from tests.lifecycle.model import BY_PATTERN, Filter, Options, Subscription, Topic
from tests.lifecycle.steps.publishing import publish_for_tomorrow
from tests.lifecycle.steps.registry import (
    open_subscriptions,
    open_topics,
    step,
    subscriptions,
    topics,
)
from tests.lifecycle.verdict import require_eventually
from tests.lifecycle.workers import Puller, Stream, Worker, close_ended
from tests.lifecycle.world import NAMESPACE, PRODUCER, World, full, path


def _of_one_topic(world: World) -> list[Subscription]:
    return [one for one in open_subscriptions(world) if one.name != BY_PATTERN]


async def _occupy(world: World, subscription: Subscription) -> list[Worker]:
    """Make sure that the subscription is in use, and return any puller that was started for it.

    That puller holds messages, because an idle puller counts as connected only for a while.
    """
    workers = world.workers_of(subscription)
    if any(not isinstance(one, Puller) for one in workers) and world.chance(0.5):

        async def has_consumers() -> bool:
            # A client may not have noticed yet that an unload has closed its stream.
            await world.until_connected(workers)
            return bool((await world.admin.subscriptions.stats(*path(subscription))).consumers)

        await require_eventually(has_consumers, f"the broker lists a consumer of {subscription}")
        return []
    await world.leave(workers)
    options = replace(subscription.options or Options(), type=ConsumerType.Shared)
    await world.publish(subscription.topic, 14)
    puller = await world.join(subscription.topic, subscription.name, options, Puller, holds=True)

    async def has_messages() -> bool:
        if not puller.unacknowledged:
            await puller.fetch()
        if not puller.unacknowledged and not subscription.owed:
            await world.publish(subscription.topic, 2)
        return bool(puller.unacknowledged)

    await require_eventually(has_messages, f"{puller} gets a message")
    return [puller]


@step(2.5, _of_one_topic)
async def refuse_deleting_subscription(world: World, subscription: Subscription) -> None:
    pullers = await _occupy(world, subscription)
    async with refused(world, subscription.topic, ResourceInUse):
        await world.admin.subscriptions.delete(*path(subscription))
    await world.leave(pullers)


@step(2, _of_one_topic)
async def refuse_other_options(world: World, subscription: Subscription) -> None:
    """Try to join a subscription in use with another filter, type or dead-letter policy."""
    pullers = await _occupy(world, subscription)
    options = subscription.options
    other = world.random.choice(
        (
            replace(options, filter=Filter.BLUE if options.filter is Filter.RED else Filter.RED),
            replace(options, max_deliveries=options.max_deliveries + 1),
            replace(options, type=ConsumerType.Exclusive),
        )
    )
    kind = world.random.choice((Stream, Puller))
    if other.filter is not options.filter:
        kind = Puller  # a stream would begin a rollout
    intruder = world.new_worker(kind, subscription.topic, subscription.name, other)
    world.note(f"{intruder} ({other})")
    try:
        async with refused(world, subscription.topic, ConsumerBusy):
            await intruder.open(full(subscription.topic), InitialPosition.Earliest)
    finally:
        await close_ended(intruder)
    await world.leave(pullers)


@step(1, lambda world: [one for one in topics(world) if one.subscriptions])
async def refuse_deleting_topic(world: World, topic: Topic) -> None:
    async with refused(world, topic, ResourceInUse):
        await world.admin.topics.delete(full(topic))


@step(1, open_topics)
async def refuse_terminating(world: World, topic: Topic) -> None:
    if not topic.delayed:
        await publish_for_tomorrow(world, topic)
    async with refused(world, topic, ResourceInUse):
        await world.admin.topics.terminate(full(topic))


@step(3, lambda world: [one for one in topics(world) if one.terminated])
async def refuse_publishing(world: World, topic: Topic) -> None:
    async with refused(world, topic, TopicTerminated), world.client(PRODUCER) as client:
        await world.send(await client.create_producer(full(topic)), 0)


@step(2, subscriptions)
async def refuse_mistake(world: World, subscription: Subscription) -> None:
    admin, topic = world.admin, full(subscription.topic)
    fewer = int(subscription.topic.partitions != 1)
    name, error, call = world.random.choice(
        (
            ("topic exists", ResourceExists, lambda: admin.topics.create(topic, 4)),
            ("fewer partitions", InvalidArgument, lambda: admin.topics.grow(topic, fewer)),
            (
                "subscription exists",
                ResourceExists,
                lambda: admin.subscriptions.create(*path(subscription)),
            ),
            (
                "no such subscription",
                SubscriptionNotFound,
                lambda: admin.subscriptions.clear_backlog(topic, "misspelt"),
            ),
            (
                "misspelt policy",
                InvalidArgument,
                lambda: admin.policies.set(
                    {"message_ttl_ms": 1, "retention_minute": 5}, topic=topic
                ),
            ),
            (
                "no such cluster",
                InvalidArgument,
                lambda: admin.clusters.failover(NAMESPACE, "north", force=True),
            ),
        )
    )
    world.note(name)
    async with refused(world, subscription.topic, error):
        await call()


@step(1, subscriptions)
async def refuse_without_permission(world: World, subscription: Subscription) -> None:
    async with world.client(PRODUCER) as client, refused(world, subscription.topic, Unauthorized):
        await world.random.choice(
            (
                lambda: client.admin.subscriptions.clear_backlog(*path(subscription)),
                lambda: client.admin.subscriptions.delete(*path(subscription), force=True),
                lambda: client.admin.topics.delete(full(subscription.topic), force=True),
            )
        )()
