"""The console in headless Chromium, used by clicking and typing."""

import pytest

from broker.protocols.http.console.page import url
from broker.protocols.http.console.pages import message_pages
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import (
    PASSWORD,
    World,
    namespace_of,
    tenant_of,
)
from tests.programs import needs
from tests.support.waiting import eventually

pytestmark = needs("chromedriver")
extended = pytest.mark.extended
DIALOG = "//dialog[@open]"
MATCHES = "return document.querySelectorAll('#matches > li').length"


async def test_a_topic_is_created_and_its_message_found_and_traced(
    world: World, user: User
) -> None:
    await user.sign_in(world, "root", "tenants")
    await user.enter("Name", "shop")
    await user.press("Create tenant")
    await user.sees("Created the tenant shop.")
    await user.enter("New namespace", "sales")
    await user.press("Create namespace")
    await user.sees("Created the namespace shop/sales.")
    await user.enter("New topic", "orders")
    await user.enter("Partitions", "2")
    await user.press("Create topic")
    await user.sees("Created the topic shop/sales/orders.")
    await world.client.admin.subscriptions.create("shop/sales/orders", "billing")
    await world.publish("shop/sales/orders", "a tripod", "an eyepiece")

    await user.follow("Publish")
    await user.enter("Payload", '{"item": "<b>telescope</b>"}')
    await user.press("Publish")
    await user.sees("Published the message")
    await user.follow("Search")
    await user.enter("Payload contains", "telescope")
    await user.press("Search")
    await user.sees("Searched 3 messages")
    await user.browser.click("//*[@id='matches']//a")
    await user.sees("billing waiting")
    assert '"item": "<b>telescope</b>"' in await user.browser.text()


@extended
async def test_a_password_signs_in_and_a_wrong_one_is_explained(world: World, user: User) -> None:
    await user.browser.open(world.consoles[1])
    await user.enter("User name", "root")
    await user.enter("Password", PASSWORD[:-1])
    await user.press("Sign in with a password")
    await user.sees("password", "//form//*[@role='alert']")
    await user.enter("Password", PASSWORD[-1])
    await user.press("Sign in with a password")
    await user.sees("The whole cluster")
    await user.press("Dark theme")
    await user.follow("Cluster policies")
    await user.sees("Light theme", "//header")
    await user.press("Sign out")
    await user.sees("Sign in with a token")
    await user.browser.open(world.consoles[1] + "topics")
    await user.sees("Sign in with a token")


@extended
async def test_bindings_are_drawn_and_a_routing_key_is_followed(world: World, user: User) -> None:
    admin, marked = world.client.admin, "<b>paid</b>"
    await admin.exchanges.create("events", "topic", arguments={"alternate-exchange": "amq.direct"})
    for queue, key in [(marked, "*.paid"), ("audit", "order.#"), ("users", "<i>user</i>.*")]:
        await admin.queues.create(queue)
        await admin.exchanges.bind("events", queue, key)
    await user.sign_in(world, "root", "namespace", namespace="public/default")
    await user.follow("Exchanges", "//main")
    await user.enter("Exchange", "events")
    await user.enter("Routing key", "order.paid")
    await user.press("Show route")
    await user.sees(f"It reaches 2 queues: {marked}, audit")
    texts = "return [...document.querySelectorAll('{}')].map(one => one.textContent)"
    assert await user.browser.run(texts.format(".reached text")) == [marked, "audit"]
    assert await user.browser.run(texts.format("main b, main i")) == []
    await user.enter("Headers", "{")
    await user.press("Show route")
    await user.sees("give a JSON object")


@extended
async def test_a_dead_letter_is_redriven_after_a_confirmation(world: World, user: User) -> None:
    topic = await world.topic()
    letters = await world.fail(topic, "declined", "declined", "timeout")
    await user.sign_in(world, tenant_of(topic))
    await user.follow("Dead letters")
    await user.follow(letters.removeprefix("persistent://"))
    await user.sees("3 dead letters")

    await user.press("Redrive these", "//tr[contains(., 'declined')]")
    await user.sees("publishes 2 dead letters", DIALOG)
    await user.follow("Go back", DIALOG)
    await user.press("Redrive these", "//tr[contains(., 'timeout')]")
    await user.sees("publishes 1 dead letter", DIALOG)
    assert await world.backlog(topic) == 0
    await user.press("Redrive", DIALOG)
    await user.sees("Redrove 1 dead letter.")
    found = await world.client.admin.subscriptions.peek(topic, "billing", 10)
    assert [one.data for one in found] == [b"timeout"]


@extended
async def test_a_delayed_message_is_cancelled(world: World, user: User) -> None:
    topic = await world.topic()
    cancelled, kept = await world.publish(topic, "a", "b", deliver_after=3_600)
    await user.sign_in(world, tenant_of(topic))
    await user.follow("Delayed messages")
    await user.follow(topic.removeprefix("persistent://"))
    await user.sees("2 delayed messages")
    await user.press("Cancel", f"//tr[td/a = '{cancelled}']")
    await user.sees("1 message", DIALOG)
    await user.press("Cancel message", DIALOG)
    await user.sees(f"Cancelled {cancelled}.")
    found = await world.client.admin.schedule.list(topic)
    assert [str(one.scheduled_id) for one in found.messages] == [kept]


@extended
async def test_a_delivery_time_in_the_past_needs_a_confirmation(world: World, user: User) -> None:
    topic = await world.topic()
    (delayed,) = await world.publish(topic, "a", deliver_after=3_600)
    schedule, field = world.client.admin.schedule, "//td//input[@name='due']"
    await user.sign_in(world, tenant_of(topic), "delayed", topic=topic)
    await user.browser.type(field, "2999-01-31 09:30")
    await user.press("Move")
    await user.sees(f"Moved {delayed} to 2999-01-31 09:30:00 UTC.")
    await user.browser.type(field, "2020-01-31 09:30")
    await user.press("Move")
    await user.sees("2020-01-31 09:30:00 UTC is in the past", DIALOG)
    (waiting,) = (await schedule.list(topic)).messages
    assert waiting.deliver_at_ms > 32_000_000_000_000
    await user.press("Deliver now", DIALOG)
    await user.sees(f"Released {delayed} for delivery now.")

    async def is_delivered() -> bool:
        return (await world.client.admin.topics.stats(topic)).messages == 1

    await eventually(is_delivered)


@extended
async def test_a_policy_is_edited_and_inherited(world: World, user: User) -> None:
    topic, field = await world.topic(), "//input[@id='max_producers_per_topic']"
    await user.sign_in(world, "root", "namespace", namespace=namespace_of(topic))
    await user.follow("Policies")
    await user.browser.type(field, "7x")
    await user.press("Save policies")
    await user.sees("max_producers_per_topic", "//form//*[@role='alert']")
    await user.browser.type(field, "\ue003")  # backspace
    await user.press("Save policies")
    await user.sees("Saved max_producers_per_topic.")
    assert await world.client.admin.policies.get(namespace=namespace_of(topic)) == {
        "max_producers_per_topic": 7
    }
    await user.follow("Topics and permissions")
    await user.follow(topic.removeprefix("persistent://"))
    await user.follow("Policies")
    await user.sees("7 from the namespace", f"{field}/parent::*")


@extended
async def test_the_live_tail_shows_new_messages_after_a_click(world: World, user: User) -> None:
    topic = await world.topic()
    await user.sign_in(world, "root", "messages", topic=topic)
    await user.follow("Start live tail")
    await user.sees("Stop live tail")
    await user.mark_page()
    for text in ("the first order", "the second order"):
        await world.publish(topic, text)
        await user.sees(text)
        await user.browser.click(f"//pre[. = '{text}']")
    assert not await user.has_reloaded()


@extended
async def test_a_search_continues_by_itself_and_on_request(
    world: World, user: User, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(message_pages, "PAGE_MESSAGES", 5)
    topic = await world.topic()
    await world.publish(topic, "not JSON", *(f'{{"id": {number}}}' for number in range(40)))
    await user.sign_in(world, "root", "search", topic=topic)
    await user.enter("Where", "body.id >= ")
    await user.press("Search")
    await user.sees("column 1", "//pre[@role='alert']")
    await user.enter("Where", "8")
    await user.press("Search")
    await eventually(lambda: user.browser.run(MATCHES), 20)
    await user.mark_page()
    await user.follow("Continue")
    await user.sees("Searched 41 messages, to the end of the topic.")
    shown = await user.browser.run(
        "return [...document.querySelectorAll('.payload')].map(one => one.textContent)"
    )
    assert shown == [f'{{"id": {number}}}' for number in range(8, 40)]
    assert "not JSON: 1." in await user.browser.text()
    assert not await user.has_reloaded()


@extended
async def test_a_tenants_role_sees_nothing_of_another_tenant(world: World, user: User) -> None:
    own, other = await world.topic(), await world.topic()
    for topic in (own, other):
        await world.fail(topic, "declined")
        await world.publish(topic, "now")
        await world.publish(topic, "later", deliver_after=3_600)
    await user.sign_in(world, tenant_of(own))
    for page in ("Topics", "Tenants", "Delayed messages", "Dead letters", "Overview"):
        await user.follow(page, "//header")
        await user.sees(tenant_of(own))
        assert tenant_of(other) not in await user.browser.text()
    await user.browser.open(world.consoles[0] + url("messages", topic=other))
    await user.sees("Not allowed")


@extended
async def test_the_other_pages_are_accessible_in_the_dark_on_a_phone(
    world: World, user: User
) -> None:
    topic = await world.topic(partitions=2)
    await world.publish(topic, "a", "b")
    await user.browser.look(390, 800, "dark")
    await user.sign_in(world, "root")
    for page in ("servers", "events", "replication", "topics", "topic", "storage", "subscription"):
        await user.browser.open(world.consoles[0] + url(page, topic=topic, subscription="billing"))
        await user.sees("Signed in as root", "//header")
        assert await user.browser.run("return document.documentElement.scrollWidth") <= 390
    await user.press("Delete subscription")
    await user.sees("backlog of 2 messages", DIALOG)


@extended
async def test_stopped_servers_appear_without_a_reload(world: World, user: User) -> None:
    await user.sign_in(world, "root")
    await user.follow("Brokers and bookies")
    await user.sees("k3 writable")
    await user.mark_page()
    await world.cluster.stop("k3")
    await user.sees("k3 down")
    await world.cluster.stop("b1")
    await user.sees("The broker does not respond.")
    assert not await user.has_reloaded()


@extended
async def test_the_checks_notice_a_problem_that_appears_later(world: World, user: User) -> None:
    await user.browser.open(world.consoles[0])
    await user.sees("Sign in with a token")

    await user.browser.run("document.body.append(document.createElement('button'))")

    with pytest.raises(AssertionError, match="button-name"):
        await user.sees("Sign in with a token")
