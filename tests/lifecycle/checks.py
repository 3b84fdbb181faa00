"""Compares the clusters with the model, through the admin API."""

from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial

from magnetar.admin.topic_values import StoredMessage, SubscriptionStats, TopicStats
from magnetar.dead_letter import REDRIVE
from magnetar.errors import MagnetarError, SubscriptionNotFound, TopicNotFound
from tests.lifecycle.model import Filter, Subscription, Topic
from tests.lifecycle.sites import Site
from tests.lifecycle.verdict import (
    FALSE_FAILURE,
    LOST,
    MANUAL,
    REFUSAL,
    Violation,
    listed,
    repeat_check,
    require,
)
from tests.lifecycle.world import NAMESPACE, World, full, number_of, path

ALL = 1_000


async def check_all(world: World) -> None:
    """Check that the active site has all owed messages, and the options that consumers set."""
    for topic in world.model.topics.values():
        await check_topic(world, topic)


async def check_topic(world: World, topic: Topic) -> None:
    await repeat_check(partial(_check_settings, world, topic))
    for subscription in topic.subscriptions.values():
        await repeat_check(partial(check_backlog, world, subscription))


async def check_standby(world: World) -> None:
    """Wait until the standby has all owed messages and replication is idle in both directions."""
    for subscription in world.model.subscriptions:
        await repeat_check(partial(check_backlog, world, subscription, world.standby))
        await repeat_check(partial(_check_copied_letters, world, subscription))
    for topic in world.model.topics.values():
        for site in world.sites:
            await repeat_check(partial(_check_links, site, topic))


async def check_backlog(world: World, subscription: Subscription, site: Site | None = None) -> None:
    site = site or world.active
    missing = await missing_at(world, subscription, site)
    require(not missing, LOST, f"{subscription} at {site} lacks {listed(missing)}")


async def missing_at(world: World, subscription: Subscription, site: Site) -> set[int]:
    """Return the owed messages that are neither in the backlog nor dead letters."""
    try:
        shown = await filter_at(subscription, site)
        backlog = await site.admin.subscriptions.peek(*path(subscription), ALL)
    except (TopicNotFound, SubscriptionNotFound) as error:
        raise Violation(LOST, f"{subscription} is gone at {site}: {error}") from None
    _check_messages(world, subscription, backlog)
    world.note_ids(site, backlog)
    # In this order, because a dead letter is stored before it leaves the backlog.
    await check_dead_letters(world, subscription)
    return shown.passing(subscription.owed) - set(map(number_of, backlog))


async def filter_at(subscription: Subscription, site: Site) -> Filter:
    """Return the subscription's current filter at the site, which also applies to a peek."""
    return _filter_of(await site.admin.subscriptions.stats(*path(subscription)))


def _check_messages(
    world: World, subscription: Subscription, backlog: Sequence[StoredMessage]
) -> None:
    world.require_committed(backlog, subscription)
    world.require_own(backlog, subscription, subscription.name)
    copies = Counter((number_of(one), one.properties.get("redriven.from")) for one in backlog)
    # A compacted topic appends a value again if an older one of its key has followed it (G11).
    repeated = subscription.topic.ahead_of_refill if subscription.topic.compacted_keys else ()
    twice = [number for (number, _), count in copies.items() if count > 1 + (number in repeated)]
    require(not twice, MANUAL, f"{subscription.topic} has stored twice: {listed(twice)}")
    for message in backlog:
        number = number_of(message)
        failures = world.model.failures[subscription.name, number]
        require(
            message.redelivery_count <= failures,
            FALSE_FAILURE,
            f"{number} has failed {failures} times in {subscription}, but its redelivery_count"
            f" is {message.redelivery_count}",
        )
    if world.standby is None:  # a peer may bring back the messages of a deleted topic
        foreign = set(map(number_of, backlog)) - subscription.topic.sent
        require(not foreign, MANUAL, f"{subscription.topic} was never sent {listed(foreign)}")


async def dead_letters_at(site: Site, subscription: Subscription) -> list[StoredMessage]:
    """Return the dead letters that wait for a redrive."""
    try:
        topic = full(subscription.dead_letter_topic)
        return [*await site.admin.subscriptions.peek(topic, REDRIVE, ALL)]
    except TopicNotFound, SubscriptionNotFound:
        return []


async def _check_copied_letters(world: World, subscription: Subscription) -> None:
    topic, standby = subscription.dead_letter_topic, world.standby
    if known := world.model.dead_letters.get((world.active.name, topic)):
        missing = known - set(map(number_of, await dead_letters_at(standby, subscription)))
        require(not missing, LOST, f"{standby} lacks the dead letters {listed(missing)} of {topic}")


async def check_dead_letters(world: World, subscription: Subscription) -> set[int]:
    """Check that all dead letters really failed and that none vanished, and return them."""
    model, topic = world.model, subscription.dead_letter_topic
    if subscription.name not in model.min_deliveries:
        return set()
    found = set(map(number_of, await dead_letters_at(world.active, subscription)))
    healthy = [one for one in found if not model.may_be_dead_letter(subscription.name, one)]
    require(
        not healthy,
        FALSE_FAILURE,
        f"{topic} has {listed(healthy)}, which did not fail often enough",
    )
    known = model.dead_letters.setdefault((world.active.name, topic), set())
    require(known <= found, LOST, f"{topic} no longer has {listed(known - found)}")
    known |= found
    subscription.owed -= found
    return found


async def _check_settings(world: World, topic: Topic) -> None:
    stats = await _stats(world.active, topic)
    require(
        _size(stats) == topic.partitions,
        MANUAL,
        f"{topic} has {_size(stats)} partitions, not {topic.partitions}",
    )
    for part in _used(stats):
        require(
            part.terminated == topic.terminated,
            MANUAL,
            f"{part.topic} has terminated={part.terminated}",
        )
        found = {one.name: one for one in part.subscriptions}
        for name, subscription in topic.subscriptions.items():
            if part.draining and world.standby and name not in found:
                continue  # the peer that created it lacks this partition; a resize adds it
            require(name in found, LOST, f"{part.topic} has no subscription {name}")
            if (options := subscription.options) is not None:
                actual = _filter_of(found[name]), found[name].max_deliveries
                require(
                    actual == (options.filter, options.max_deliveries),
                    MANUAL,
                    f"{name} of {part.topic} has filter {actual[0].name} and max_deliveries"
                    f" {actual[1]}, but its consumers have set: {options}",
                )


async def _check_links(site: Site, topic: Topic) -> None:
    stats = await _stats(site, topic)
    require(
        _size(stats) == topic.partitions,
        MANUAL,
        f"{topic} has {_size(stats)} partitions at {site}, not {topic.partitions}",
    )
    for part in stats.partitions or (stats,):
        require(
            part.replication
            and all(
                link.connected and not link.backlog_messages and not link.pending_acknowledgements
                for link in part.replication
            ),
            MANUAL,
            f"{part.topic} at {site} does not catch up: {part.replication}",
        )


async def _stats(site: Site, topic: Topic) -> TopicStats:
    try:
        return await site.admin.topics.stats(full(topic))
    except TopicNotFound as error:
        raise Violation(LOST, f"{topic} is gone at {site}: {error}") from None


def _size(stats: TopicStats) -> int:
    return sum(not part.draining for part in stats.partitions)


def _used(stats: TopicStats) -> list[TopicStats]:
    """Return the statistics of the partitions that have been used, since others have none."""
    return [part for part in stats.partitions or (stats,) if part.created_ms]


def _filter_of(stats: SubscriptionStats) -> Filter:
    if stats.filter:
        return Filter.BLUE
    return Filter.NONE if stats.tags in ("", "*") else Filter.RED


@asynccontextmanager
async def refused(world: World, topic: Topic, *errors: type[MagnetarError]) -> AsyncIterator[None]:
    """Check that the block raises one of the errors and leaves the topic unchanged."""
    await check_topic(world, topic)
    before = await _settings(world, topic)
    try:
        yield
    except errors as error:
        world.note(type(error).__name__)
    else:
        raise Violation(MANUAL, "the call was not refused")
    after = await _settings(world, topic)
    changed = {key: (was, after.get(key)) for key, was in before.items() if was != after.get(key)}
    require(not changed, REFUSAL, f"before and after: {changed}")
    try:
        await check_topic(world, topic)
    except Violation as violation:
        raise Violation(REFUSAL, str(violation)) from None


async def _settings(world: World, topic: Topic) -> dict[str, object]:
    """Return the topic's settings, which only an explicit call changes."""
    stats = await _stats(world.active, topic)
    found: dict[str, object] = {
        "partitions": _size(stats),
        "topic policies": await world.admin.policies.get(topic=full(topic)),
        "namespace policies": await world.admin.policies.get(namespace=NAMESPACE),
    }
    for part in _used(stats):
        found[f"{part.topic} terminated"] = part.terminated
        for one in part.subscriptions:
            if one.name in topic.subscriptions:
                found[f"{part.topic} {one.name}"] = one.tags, one.filter, one.max_deliveries
    return found
