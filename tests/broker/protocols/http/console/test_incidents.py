"""Lag, charts, traces and redrives beside a dead broker, and for roles with few rights."""

from typing import NamedTuple

import pytest

from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import World, namespace_of
from tests.programs import needs

pytestmark = pytest.mark.extended


class Orders(NamedTuple):
    topic: str
    letters: str
    message_id: str


@pytest.fixture
async def orders(world: World) -> Orders:
    """Two messages wait at b1. Five messages and three dead letters wait at b2."""
    topic = await world.topic(partitions=2)
    letters = await world.fail(topic, "late", "late", "declined")
    first, second = (f"{topic}-partition-{index}" for index in range(2))
    for name, owner in ((first, "b1"), (second, "b2"), (letters, "b2")):
        await world.move(name, owner)
    await world.publish(first, *"ab")
    sent = await world.publish(second, *"cdefg")
    return Orders(topic, letters, sent[0])


async def allow(world: World, role: str, topic: str, *actions: str, **more: str) -> None:
    await world.client.admin.permissions.grant(role, actions, topic=topic, **more)


@pytest.fixture(params=["still registered", "session ended"])
def crash(request: pytest.FixtureRequest, world: World):
    if request.param == "still registered":
        return world.nodes[1].abort
    return lambda: world.cluster.kill("b2")


@pytest.mark.parametrize("role", ["root", "worker"])
async def test_figures_of_a_dead_broker_are_right_or_marked(world, orders, crash, role) -> None:
    topic, letters, message_id = orders
    await allow(world, "worker", topic, "produce", "consume")
    await allow(world, "worker", letters, "consume")
    for _ in range(4):  # the second partition's share of these steps dies with b2
        world.cluster.clock.wall_offset_ms += 5_000
        for node in world.nodes:
            await node.broker.history.sample()
    async with world.visitor(role) as visitor:
        await visitor.until("sales/orders none 7 ", "subscriptions")
        page = await visitor.until("3 dead letters", "dead-letters", topic=letters)
        question = await visitor.submit(page, "redrive")
        await crash()

        text = (await visitor.get("subscriptions")).text
        assert "sales/orders none 7 " in text or "The list is incomplete" in text, text
        text = (await visitor.get("dead-letter-topics")).text
        assert "There are no dead" not in text, text

        for expected, name, query in (
            ("billing waiting", "trace", {"id": message_id}),
            ("Backlog 7 ", "subscription", {"subscription": "billing"}),
        ):
            page = await visitor.get(name, topic=topic, **query)
            assert expected in page.text or page.status == 503, page.text
            await visitor.until(expected, name, topic=topic, **query)
        assert "No dead letters" not in (await visitor.get("dead-letters", topic=topic)).text

        page = await visitor.confirm(question)
        assert "Redrove 3 dead letters." in page.text, page.text
        await visitor.until("Backlog 10 ", "subscription", topic=topic, subscription="billing")
        page = await visitor.get("topic", topic=topic)
        assert "the charts lack some partitions" in page.text and 'class="incomplete"' in page.html


@needs("chromedriver")
async def test_an_incomplete_list_does_not_say_that_there_is_nothing(world, user: User) -> None:
    await world.move(await world.topic(), "b2")
    await user.sign_in(world, "root")
    await world.nodes[1].abort()

    for name in ("Subscriptions", "Dead letters", "Delayed messages"):
        await user.follow(name, "//header")
        await user.sees(name, "//h1")
        await user.sees("this list may be incomplete")


@needs("chromedriver")
async def test_dead_letters_that_a_role_may_not_see_are_not_denied(world, orders, user) -> None:
    await allow(world, "reader", orders.topic, "consume")
    await user.sign_in(world, "reader", "dead-letters", topic=orders.topic)

    await user.sees("orders-billing-dead, which your role may not see")
    await user.sees("this list may be incomplete")


async def test_each_grant_opens_only_its_part_of_an_incident(world: World, orders: Orders) -> None:
    topic, letters, message_id = orders
    billing = {"topic": topic, "subscription": "billing"}
    hidden = f"{namespace_of(topic)}/salaries"
    await world.client.admin.topics.create(hidden)
    await world.client.admin.subscriptions.create(hidden, "payroll")
    await world.publish(hidden, "secret")
    await allow(world, "writer", topic, "produce")
    await allow(world, "auditor", topic, "consume", subscription_prefix="audit")
    for name in (topic, letters):
        await allow(world, "reader", name, "consume")

    for role in ("writer", "auditor", "reader"):
        async with world.visitor(role) as visitor:
            page = await visitor.until("sales/orders none 7 ", "subscriptions")
            assert "payroll" not in page.html and "salaries" not in page.html
            page = await visitor.get("topic", topic=topic)
            assert "Backlog messages 7" in page.text and "svg" in page.tags
            pages = [
                await visitor.get("subscription", **billing),
                await visitor.get("trace", topic=topic, id=message_id),
                await visitor.get("dead-letters", topic=letters),
            ]
            assert {one.status for one in pages} == {200 if role == "reader" else 403}
            if role == "reader":
                refusal = await visitor.confirm(await visitor.submit(pages[2], "redrive"))
                assert refusal.status == 403 and "lacks the grant to produce" in refusal.text
    assert await world.backlog(topic) == 7
    assert await world.backlog(letters, "redrive") == 3
