"""Operators create and delete subscriptions, and move their positions."""

from collections.abc import Awaitable, Callable, Sequence

from magnetar import InitialPosition
from magnetar.errors import ResourceExists, ResourceInUse, TopicNotFound
from tests.lifecycle.checks import ALL, check_topic, filter_at, missing_at
from tests.lifecycle.model import BY_PATTERN, Subscription, Topic
from tests.lifecycle.steps.publishing import publish_for_tomorrow, release_delayed, until_due
from tests.lifecycle.steps.registry import step, subscriptions, topics
from tests.lifecycle.verdict import (
    LOST,
    MANUAL,
    Violation,
    listed,
    repeat_check,
    require,
    require_eventually,
)
from tests.lifecycle.workers import Puller, position_argument
from tests.lifecycle.world import NAMESPACE, SUBSCRIPTIONS, World, full, number_of, path


def _unused_names(world: World) -> list[tuple[Topic, str]]:
    return [
        (topic, name)
        for topic in topics(world)
        for name in SUBSCRIPTIONS
        if name not in topic.subscriptions
    ]


@step(2, _unused_names)
async def create_subscription(world: World, target: tuple[Topic, str]) -> None:
    topic, name = target
    earliest = world.chance(0.5)
    start = InitialPosition.Earliest if earliest else InitialPosition.Latest
    world.note(f"{name} at {start.name}")
    try:
        await world.admin.subscriptions.create(
            full(topic), name, **position_argument("start", start)
        )
    except ResourceExists:
        if name not in topic.inherited:
            raise
    world.model.subscribe(topic, name, earliest=earliest)


@step(1.5, subscriptions)
async def delete_subscription(world: World, subscription: Subscription) -> None:
    await check_topic(world, subscription.topic)
    workers = world.workers_of(subscription)
    force = subscription.name != BY_PATTERN and world.chance(0.3)
    if force:
        world.note("with force")
        await world.leave(one for one in workers if isinstance(one, Puller))
        await world.until_connected(world.workers_of(subscription))
        await world.admin.subscriptions.delete(*path(subscription), force=True)
        await world.until_cut_off(world.workers_of(subscription))
    else:
        await world.leave(workers)
        await once_unused(lambda: world.admin.subscriptions.delete(*path(subscription)))
    del subscription.topic.subscriptions[subscription.name]
    if world.replicating:

        async def is_replicated() -> bool:
            try:
                # No link reaches a partition that the active site has already removed.
                await world.standby.remove_drained(full(subscription.topic))
                names = await world.standby.admin.subscriptions.list(full(subscription.topic))
            except TopicNotFound:  # replication has only just begun
                return False
            return subscription.name not in names

        await require_eventually(is_replicated, f"{subscription} is deleted at the standby too")
    elif world.standby:
        subscription.topic.inherited.add(subscription.name)


async def once_unused(delete: Callable[[], Awaitable[None]]) -> None:
    """Retry a call until the broker has noticed that the resource's clients have left."""

    async def attempt() -> None:
        try:
            await delete()
        except ResourceInUse as error:
            raise Violation(MANUAL, f"still in use after all have left: {error}") from None

    await repeat_check(attempt)


@step(2, subscriptions)
async def seek_back(world: World, subscription: Subscription) -> None:
    """Seek to the earliest message, so that all stored messages are owed again.

    Messages that a worker may hold, or whose acknowledgement is in flight, are exempt.
    """
    await check_topic(world, subscription.topic)
    backlog = await world.admin.subscriptions.peek(*path(subscription), ALL)
    settling = set(map(number_of, backlog)) - subscription.owed
    await world.admin.subscriptions.seek(*path(subscription), InitialPosition.Earliest)
    subscription.owe(subscription.topic.stored - settling)


@step(1, subscriptions)
async def seek_to_end(world: World, subscription: Subscription) -> None:
    await check_topic(world, subscription.topic)
    await world.admin.subscriptions.seek(*path(subscription), InitialPosition.Latest)
    subscription.owed.clear()


@step(1.5, subscriptions)
async def skip(world: World, subscription: Subscription) -> None:
    count = world.random.randint(1, 3)
    await _remove(
        world, [subscription], lambda: world.admin.subscriptions.skip(*path(subscription), count)
    )


@step(0.7, subscriptions)
async def clear_backlog(world: World, subscription: Subscription) -> None:
    """Clear a backlog, and ask to keep its delayed messages."""
    topic = full(subscription.topic)
    await world.admin.policies.set({"clear_backlog_drops_delayed": False}, topic=topic)
    await _clear(world, subscription)
    await world.admin.policies.set({"clear_backlog_drops_delayed": None}, topic=topic)


async def _clear(world: World, subscription: Subscription) -> None:
    await _remove(
        world, [subscription], lambda: world.admin.subscriptions.clear_backlog(*path(subscription))
    )


@step(1, lambda world: [found for found in subscriptions(world) if not found.topic.terminated])
async def clear_delayed(world: World, subscription: Subscription) -> None:
    """Clear a backlog with its delayed messages. Later ones and other subscriptions keep theirs."""
    topic = subscription.topic
    await world.leave(world.workers_of(subscription))
    await publish_for_tomorrow(world, topic)
    await _clear(world, subscription)
    cleared = {*topic.delayed}
    await publish_for_tomorrow(world, topic)
    if world.chance(0.5):
        await world.admin.topics.unload(full(topic))
    await release_delayed(world, topic)
    subscription.owed -= cleared
    await check_topic(world, topic)
    backlog = await world.admin.subscriptions.peek(*path(subscription), ALL)
    arrived = cleared & {
        number_of(message) for message in backlog if "redriven.from" not in message.properties
    }
    require(not arrived, MANUAL, f"{subscription} gets the cleared messages {listed(arrived)}")


def _alone(world: World) -> list[Topic]:
    return [] if world.standby else [one for one in topics(world) if one.subscriptions]


@step(0.7, _alone)
async def truncate(world: World, topic: Topic) -> None:
    await _remove(
        world, [*topic.subscriptions.values()], lambda: world.admin.topics.truncate(full(topic))
    )
    topic.retained.clear()
    topic.compacted_keys.clear()


async def _remove(
    world: World, affected: Sequence[Subscription], call: Callable[[], Awaitable[int]]
) -> None:
    """Make the call, and check that it removes no more messages than it reports."""
    await until_due(world, affected[0].topic)
    await check_topic(world, affected[0].topic)
    reported = await call()
    world.note(f"{reported} reported")
    for subscription in affected:
        removed = await missing_at(world, subscription, world.active)
        require(
            len(removed) <= reported,
            LOST,
            f"{reported} messages were reported, but {subscription} lacks {listed(removed)}",
        )
        shown = await filter_at(subscription, world.active)
        subscription.owed = shown.passing(subscription.owed) - removed


@step(0.7, lambda world: [NAMESPACE] if _alone(world) else [])
async def expire(world: World, namespace: str) -> None:
    """Expire the backlogs with a short time to live on the namespace.

    Dead letters, delayed messages and topics with their own time to live must lose nothing.
    """
    await world.leave(world.workers)
    for topic in topics(world):
        await until_due(world, topic)
        await check_topic(world, topic)
    await world.admin.policies.set({"message_ttl_ms": 1}, namespace=namespace)
    for subscription in subscriptions(world):
        if "message_ttl_ms" in await world.admin.policies.get(topic=full(subscription.topic)):
            world.note(f"{subscription} keeps its backlog")
            continue

        async def has_expired(subscription: Subscription = subscription) -> bool:
            return not await world.admin.subscriptions.peek(*path(subscription))

        await require_eventually(has_expired, f"the backlog of {subscription} has expired")
        subscription.owed.clear()
    await world.admin.policies.set({"message_ttl_ms": None}, namespace=namespace)
    for topic in topics(world):
        await world.admin.topics.unload(full(topic))  # ends a round that began with the old policy
