"""Operators search and trace messages, and ask what is wrong."""

from collections import Counter
from collections.abc import Collection
from contextlib import suppress

from broker.service.administration.trace.causes import OPEN_STATES
from magnetar import InitialPosition
from magnetar.admin.admin import transport_of
from magnetar.admin.pages import PageRequest
from magnetar.admin.resource_document import section_of
from magnetar.cli.resources.requests import export_document, plan_document
from magnetar.cli.resources.yaml_file import format_file, parse_file
from magnetar.errors import MessageNotFound
from magnetar.topic import TopicName
from metadata.events import MAX_EVENTS
from tests.lifecycle.checks import ALL, check_topic, missing_at
from tests.lifecycle.model import COLOURS, Subscription, Topic, colour_of
from tests.lifecycle.sites import Site
from tests.lifecycle.steps.consuming import work
from tests.lifecycle.steps.operating import restart_broker
from tests.lifecycle.steps.publishing import until_due
from tests.lifecycle.steps.registry import open_subscriptions, step, subscriptions, topics
from tests.lifecycle.verdict import LOST, MANUAL, listed, repeat_check, require
from tests.lifecycle.world import World, full, number_of, path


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


async def _traced(
    world: World, subscription: Subscription, numbers: Collection[int]
) -> dict[int, set[str]]:
    """Return the states of each stored copy of these messages in the subscription."""
    states: dict[int, set[str]] = {}
    for copy in await _found(world, subscription.topic, delayed=False):
        if (number := number_of(copy)) in numbers:
            with suppress(MessageNotFound):  # retention has deleted it since the search
                found = await world.admin.messages.trace(full(subscription.topic), copy.message_id)
                own = {one.state for one in found.subscriptions if one.name == subscription.name}
                states.setdefault(number, set()).update(own if found.state == "stored" else ())
    return states


@step(1, lambda world: [one for one in subscriptions(world) if one.owed])
async def trace(world: World, subscription: Subscription) -> None:
    """An owed message has a copy that is open in the subscription, or it is a dead letter."""
    number = world.random.choice(sorted(subscription.owed))

    async def check() -> None:
        await check_topic(world, subscription.topic)
        states = (await _traced(world, subscription, [number])).get(number, set())
        allowed = {*OPEN_STATES, "dead_lettered"}
        # After a failover, a site keeps the filter that it last had until a consumer sets one.
        if subscription.options is None:
            allowed.add("filtered")
        is_open = number not in subscription.owed or states & allowed
        require(is_open, MANUAL, f"{subscription} is owed {number}, but its trace says {states}")

    await repeat_check(check)


@step(1.5, open_subscriptions)
async def trace_outcomes(world: World, subscription: Subscription) -> None:
    """A trace tells consumed, removed and waiting messages apart, also after a crash."""
    topic = subscription.topic
    expected: dict[int, str] = {}

    async def publish(state: str) -> None:
        before = {*topic.sent}
        await world.publish(topic, 2)
        expected.update(dict.fromkeys((topic.sent - before) & subscription.owed, state))

    async def consume_all() -> None:
        await work(world, subscription, lambda: not subscription.owed)
        await world.leave(world.workers_of(subscription))

    async def check() -> None:
        backlog = set(
            map(number_of, await world.admin.subscriptions.peek(*path(subscription), ALL))
        )
        for number, states in (await _traced(world, subscription, expected)).items():
            is_right = states <= {expected[number]} and (number in backlog) == ("waiting" in states)
            problem = (
                f"{number} is {expected[number]} in {subscription}, but its trace says {states}"
            )
            require(is_right, MANUAL, problem)

    await world.ensure_workers(subscription)
    await publish("acknowledged")
    await consume_all()
    await repeat_check(check)  # the last acknowledgements may be on their way
    await publish(state := world.random.choice(("skipped", "reset", "expired")))
    world.note(state)
    await until_due(world, topic)
    if state == "skipped":
        await world.admin.subscriptions.skip(*path(subscription), ALL)
    elif state == "reset":
        await world.admin.subscriptions.seek(*path(subscription), InitialPosition.Latest)
    else:
        await world.admin.subscriptions.expire(*path(subscription), 0)
    subscription.owed -= await missing_at(world, subscription, world.active)
    for number in subscription.owed & expected.keys():  # a clock that is behind keeps it
        del expected[number]
    await publish("waiting")
    if world.chance(0.6):
        await restart_broker(world, world.active)
    await repeat_check(check)
    await consume_all()
    expected |= {number: "acknowledged" for number in expected if expected[number] == "waiting"}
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
