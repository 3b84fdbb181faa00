"""Operators search and trace messages, and ask what is wrong."""

from __future__ import annotations

from collections import Counter

from magnetar.admin.admin import transport_of
from magnetar.admin.pages import PageRequest
from magnetar.admin.resource_document import section_of
from magnetar.cli.resources.requests import export_document, plan_document
from magnetar.cli.resources.yaml_file import format_file, parse_file
from magnetar.topic import TopicName
from metadata.events import MAX_EVENTS
from tests.lifecycle.checks import check_topic
from tests.lifecycle.model import COLOURS, Subscription, Topic, colour_of
from tests.lifecycle.sites import Site
from tests.lifecycle.steps.registry import step, subscriptions, topics
from tests.lifecycle.verdict import LOST, MANUAL, listed, repeat_check, require
from tests.lifecycle.world import World, full, number_of


async def _found(world: World, topic: Topic, **conditions: object) -> list:
    pages = world.admin.messages.search(full(topic), dead_letters=False, **conditions)
    found = [message async for page in pages for message in page.messages]
    world.require_committed(found, f"a search of {topic}")
    return found


@step(1.5, topics)
async def search(world: World, topic: Topic) -> None:
    await check_topic(world, topic)
    colour, page_size = world.random.choice(COLOURS), world.random.choice([0, 2])

    async def check() -> None:
        found = await _found(world, topic, where=f"colour = '{colour}'", page_size=page_size)
        numbers = set(map(number_of, found))
        wrong = {one for one in numbers if colour_of(one) != colour}
        require(not wrong, MANUAL, f"a search of {topic} for {colour} found {listed(wrong)}")
        wanted = {one for one in topic.stored | topic.delayed if colour_of(one) == colour}
        require(wanted <= numbers, LOST, f"a search of {topic} lacks {listed(wanted - numbers)}")

    await repeat_check(check)


@step(1, lambda world: [one for one in subscriptions(world) if one.owed])
async def trace(world: World, subscription: Subscription) -> None:
    """An owed message has a copy that is open in the subscription, or it is a dead letter."""
    topic = subscription.topic
    number = world.random.choice(sorted(subscription.owed))

    async def check() -> None:
        await check_topic(world, topic)
        states = set()
        for copy in await _found(world, topic, delayed=False):
            if number_of(copy) == number:
                found = await world.admin.messages.trace(full(topic), copy.message_id)
                states |= {
                    one.state for one in found.subscriptions if one.name == subscription.name
                }
        # After a failover, a site keeps the filter that it last had until a consumer sets one.
        closed = {"acknowledged"} if subscription.options is None else {"acknowledged", "filtered"}
        is_open = number not in subscription.owed or states - closed
        require(is_open, MANUAL, f"{subscription} is owed {number}, but its trace says {states}")

    await repeat_check(check)


@step(0.7, topics)
async def diagnose(world: World, topic: Topic) -> None:
    """A diagnosis is about the named topic alone, and finds it available."""

    async def check() -> None:
        for one in await world.admin.diagnose(full(topic)):
            is_own = not one.topic or TopicName.parse(one.topic).base == TopicName.parse(
                full(topic)
            )
            require(is_own and one.code != "topic_unavailable", MANUAL, f"doctor says {one}")

    await repeat_check(check)
    await _check_export(world, topic)


async def _check_export(world: World, topic: Topic) -> None:
    """An export has the topic, and applying it would change nothing."""
    name = TopicName.parse(full(topic))

    async def check() -> None:
        transport = transport_of(world.admin)
        file = parse_file(format_file(await export_document(transport)).encode())
        listed_topics = section_of(file.document, f"{name.tenant}/{name.namespace}")["topics"]
        require(name.local in listed_topics, MANUAL, f"the export lacks {topic}")
        plan = await plan_document(transport, file.document)
        found = [*file.mistakes, *plan.mistakes, *plan.discards, *plan.changes]
        require(not found, MANUAL, f"applying an export gives {found}")

    await repeat_check(check)


async def check_events(site: Site) -> None:
    """Check that the servers that have joined and not left are those that run."""

    async def check() -> None:
        runs = Counter[str]()
        history = await site.admin.events.list(page=PageRequest(limit=MAX_EVENTS))
        for event in history.events:
            runs[event.subject] += event.kind.endswith("_joined") - event.kind.endswith("_left")
        running = Counter([*site.cluster.brokers, *site.cluster.bookies])
        require(runs == running, MANUAL, f"the events of {site} give {runs}, not {running}")

    await repeat_check(check)
