"""Operators look at the lag everywhere, and consumers then get that many messages."""

from contextlib import suppress
from functools import partial

from magnetar import InitialPosition
from magnetar.errors import OperationTimeout
from magnetar.topic import TopicName
from tests.lifecycle.checks import ALL, check_topic
from tests.lifecycle.model import Filter, Subscription, colour_of
from tests.lifecycle.sites import Site
from tests.lifecycle.steps.kafka import Group, temporary_topic
from tests.lifecycle.steps.registry import active_site, step, subscriptions
from tests.lifecycle.verdict import MANUAL, repeat_check, require
from tests.lifecycle.world import World, path
from tests.support.lag_views import Shown, views_of

LAST = b"last"


async def _agreed(site: Site, topic: str, kind: str, name: str) -> Shown:
    views = await views_of(site.admin, site.cluster.brokers.values(), topic, kind, name)
    shown, *others = {*views.values()} - {None}
    require(not others, MANUAL, f"the lag of {name} in {topic} is shown as {views}")
    return shown


def _require_true(shown: Shown, messages: int, name: str) -> None:
    is_true = messages <= shown.messages if shown.is_upper_bound else messages == shown.messages
    require(is_true, MANUAL, f"the lag of {name} is shown as {shown}, but it gets {messages}")


@step(1.5, subscriptions)
async def compare_backlog(world: World, subscription: Subscription) -> None:
    """All views agree with each other, and with the messages that the next consumer is offered."""
    await check_topic(world, subscription.topic)
    topic, name = path(subscription)

    async def check() -> None:
        shown = await _agreed(world.active, topic, "subscription", name)
        waiting = await world.admin.subscriptions.peek(topic, name, ALL)
        _require_true(shown, len(waiting), str(subscription))

    await repeat_check(check)


async def _publish(world: World, site: Site, name: TopicName) -> None:
    """Publish a few messages, each directly or in a transaction that commits or aborts."""
    async with site.operator.create_producer(name.full, send_timeout_millis=0) as producer:
        for number in range(world.random.randint(2, 6)):
            send = partial(producer.send, b"%d" % number, {"colour": colour_of(number)})
            way = (
                world.random.choice(("direct", "direct", "commit", "abort")) if number else "direct"
            )
            if way == "direct":
                await send(tag=colour_of(number))
            else:
                transaction = site.operator.transaction()
                await send(tag=colour_of(number), transaction=transaction)
                await getattr(transaction, way)()


async def _interrupt(world: World, site: Site, name: TopicName) -> None:
    world.note(way := world.random.choice(("stay", "unload", "crash")))
    if way == "unload":
        await site.admin.topics.unload(name.full)
    elif way == "crash":
        await site.stop(crash=True)
        await site.start()


@step(1.5, active_site)
async def count_for_subscription(world: World, site: Site) -> None:
    """With aborted messages, a filter, a skip and a seek, a consumer gets what was shown."""
    wanted = world.random.choice([*Filter])
    options = {"tags": wanted.tags, "filter": wanted.condition}
    async with temporary_topic(site, {"retention_minutes": -1}) as name:
        await (await site.operator.subscribe(name.full, "counted", **options)).close()
        await _publish(world, site, name)
        if world.chance(0.5):
            await site.admin.subscriptions.skip(name.full, "counted", 2)
        if world.chance(0.3):
            await site.admin.subscriptions.seek(name.full, "counted", InitialPosition.Earliest)
        await _interrupt(world, site, name)
        shown: list[Shown] = []

        async def look() -> None:
            shown.append(await _agreed(site, name.full, "subscription", "counted"))

        await repeat_check(look)
        colour, received = wanted.colours[0], list[bytes]()
        async with site.operator.create_producer(name.full, send_timeout_millis=0) as producer:
            await producer.send(LAST, {"colour": colour}, tag=colour)
        async with await site.operator.subscribe(name.full, "counted", **options) as consumer:

            async def receive() -> None:
                with suppress(OperationTimeout):
                    received.append((await consumer.receive(100)).data)
                require(LAST in received, MANUAL, f"a consumer of {name} got only {received}")

            await repeat_check(receive)
        _require_true(shown[-1], len(received) - 1, "a subscription")


@step(1.5, active_site)
async def count_for_group(world: World, site: Site) -> None:
    """A group has not committed, or has done so inside the log or beyond its end."""
    async with temporary_topic(site, {"retention_minutes": -1}) as name:
        group = Group(site, name, f"counted-{world.random.getrandbits(32)}")
        await _publish(world, site, name)
        ends = [*await group.batches()]
        offset = world.random.choice((None, None, world.random.choice(ends), ends[-1] + 1))
        world.note(f"offset {offset} of {ends[-1]}")
        if offset is None:
            await group.leave(await group.join(name.local, assigned=[0]))
        else:
            await group.commit(offset)

        async def check() -> None:
            shown = await _agreed(site, name.full, "group", group.name)
            batches = await group.batches(committed=True)
            records = sum(len(values) for end, values in batches.items() if end > (offset or 0))
            require(shown.is_upper_bound is (offset is None), MANUAL, f"a group's lag is {shown}")
            _require_true(shown._replace(is_upper_bound=False), records, "a group")

        await repeat_check(check)
        await _publish(world, site, name)
        await _interrupt(world, site, name)
        await repeat_check(check)
        await group.delete()
