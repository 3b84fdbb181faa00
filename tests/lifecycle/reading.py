"""Compares what clients can read with what the model says is readable, and what is gone."""

from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from magnetar import Message
from magnetar.errors import OperationTimeout, SubscriptionNotFound, TopicNotFound
from tests.lifecycle.checks import ALL, check_topic
from tests.lifecycle.followers import Follower
from tests.lifecycle.log_model import Log
from tests.lifecycle.model import Topic
from tests.lifecycle.sites import Site
from tests.lifecycle.verdict import (
    GONE,
    LOST,
    MANUAL,
    TWICE,
    Violation,
    attempts,
    listed,
    repeat_check,
    require,
)
from tests.lifecycle.world import INDEXER, World, full, number_of


async def check_readable(world: World) -> None:
    """Let the brokers delete and compact what they want to, and then check all sites."""
    for site in world.current_sites:
        await site.maintain()
    for site in world.current_sites:
        for topic in world.model.topics.values():
            await repeat_check(partial(check_topic_at, world, topic, site))
    for log in world.model.logs.values():
        await check_log(world, log)
    await check_followers(world, world.followers)
    require(not world.reused_names, TWICE, "; ".join(world.reused_names[:3]))


async def read_all(world: World, site: Site, topic: object, *, compacted: bool) -> list[Message]:
    found: list[Message] = []
    try:
        async with site.operator.create_reader(full(topic), read_compacted=compacted) as reader:
            async for _ in attempts():
                with suppress(OperationTimeout):  # retention may delete the rest meanwhile
                    while await reader.has_message_available():
                        found += await reader.read_many(timeout_millis=200)
                    break
            else:
                raise Violation(MANUAL, f"a reader of {topic} at {site} never reaches the end")
    except TopicNotFound as error:
        raise Violation(LOST, f"{topic} is gone at {site}: {error}") from None
    world.require_committed(found, f"a reader of {topic} at {site}")
    world.require_own(found, f"a reader of {topic} at {site}")
    world.note_ids(site, found)
    return found


async def check_topic_at(world: World, topic: Topic, site: Site) -> None:
    """Check the messages that retention keeps for ever, and the keys that were compacted."""
    if topic.retained:
        await _require_topic(site, topic)
        found = await read_all(world, site, topic, compacted=False)
        missing = topic.retained - set(map(number_of, found))
        require(not missing, LOST, f"a reader of {topic} at {site} lacks {listed(missing)}")
    if topic.compacted_keys:
        await _require_topic(site, topic)
        found = await read_all(world, site, topic, compacted=True)
        keys = topic.compacted_keys - {one.partition_key for one in found}
        require(not keys, LOST, f"{topic} at {site} has no compacted value for {listed(keys)}")


async def _require_topic(site: Site, topic: object) -> None:
    """Check that the site has the topic, because a reader would create it."""
    try:
        await site.admin.topics.get(full(topic))
    except TopicNotFound as error:
        raise Violation(LOST, f"{topic} is gone at {site}: {error}") from None


async def check_log(world: World, log: Log) -> None:
    for site in world.current_sites:

        async def check(site: Site = site) -> None:
            await site.maintain(full(log))
            await check_log_at(world, log, site, with_gone=True)

        await repeat_check(check)


async def check_log_at(world: World, log: Log, site: Site, *, with_gone: bool = False) -> None:
    began_ms = world.clock.wall_ms()
    await _require_topic(site, log)
    views = {
        "a reader": await read_all(world, site, log, compacted=False),
        "a compacted reader": (table := await read_all(world, site, log, compacted=True)),
        "a search": [
            one async for page in site.admin.messages.search(full(log)) for one in page.messages
        ],
    }
    if log.has_subscription:
        try:
            views["the backlog"] = await site.admin.subscriptions.peek(full(log), INDEXER, ALL)
        except SubscriptionNotFound as error:
            raise Violation(LOST, f"{log} has no subscription at {site}: {error}") from None
    log.advance(world.clock.wall_ms())
    _check_values(log, site, table)
    for who, messages in views.items():
        world.require_committed(messages, f"{who} of {log} at {site}")
        found, compacted = set(map(number_of, messages)), messages is table
        wanted = log.backlog if who == "the backlog" else log.readable(compacted=compacted)
        where = f"{who} of {log} ({log.policies}) at {site}"
        require(wanted <= found, LOST, f"{where} lacks {listed(wanted - found)}")
        if with_gone:
            old = found & log.erased(began_ms)
            require(not old, GONE, f"{where} has {listed(old)}, replaced before the maximum lag")
            crashed_ms = site.crashed_ms if len(world.sites) > 1 or site.crashes > 1 else 0
            old = found & log.expired(began_ms, crashed_ms, compacted=compacted)
            require(not old, GONE, f"{where} has {listed(old)}, beyond the retention")


def _check_values(log: Log, site: Site, messages: list[Message]) -> None:
    table = {one.partition_key: None if one.is_tombstone else number_of(one) for one in messages}
    for key, number in log.values.items():
        require(
            table.get(key) == number,
            LOST,
            f"{log} ({log.policies}) at {site} has the compacted value {table.get(key)} for {key},"
            f" not {number}",
        )


async def check_followers(world: World, followers: Iterable[Follower]) -> None:
    for follower in [*followers]:
        if follower.site in world.current_sites:
            await repeat_check(partial(_check_follower, world, follower))
        if follower.error is not None:
            require(follower.may_fail, MANUAL, f"{follower} has ended with {follower.error!r}")
            world.note(f"{follower} has ended with {type(follower.error).__name__}")
            await world.stop_followers([follower])


async def _check_follower(world: World, follower: Follower) -> None:
    sightings = await follower.fetch()
    world.note_names(follower.site, sightings)
    numbers = {one.number for one in sightings}
    follower.got |= numbers
    if follower.error is not None:
        return
    wrong = follower.got & world.uncommitted
    require(not wrong, MANUAL, f"{follower} got {listed(wrong)}, which are not committed")
    wrong = follower.got & follower.erased
    require(not wrong, GONE, f"{follower} got {listed(wrong)}, replaced before the maximum lag")
    if (log := world.model.logs.get(follower.topic)) is not None:
        log.advance(world.clock.wall_ms())
        readable = log.readable(compacted=follower.reads_compacted)
    else:
        topic = world.model.topics[follower.topic]
        if topic.stored - follower.got:
            await check_topic(world, topic)  # which notices dead letters
        readable = topic.stored if follower.site is world.active else topic.retained
    missing = {one for one in readable if one > follower.after} - follower.got
    require(not missing, LOST, f"{follower} has skipped {listed(missing)} without an error")
