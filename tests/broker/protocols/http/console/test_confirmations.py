"""A confirmation does what its question said, and a notice says what was done."""

import pytest

from broker.protocols.http.console import formats
from broker.protocols.http.console.page import url
from broker.service.administration.subscriptions.routed import Subscriptions
from tests.broker.protocols.http.console.transacting import DIALOG
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import World, namespace_of
from tests.programs import needs

pytestmark = [needs("chromedriver"), pytest.mark.extended]
ALERT = "//*[@role='alert']"


async def test_a_reset_to_an_age_applies_the_time_that_its_question_named(
    world: World, user: User, monkeypatch
) -> None:
    topic, asked, preview = await world.topic(), [], Subscriptions.preview_discard

    async def noted(self, *names, seek_to):
        asked.append(seek_to)
        return await preview(self, *names, seek_to=seek_to)

    monkeypatch.setattr(Subscriptions, "preview_discard", noted)
    await world.publish(topic, *"abc")
    await user.sign_in(world, "root", "subscription", topic=topic, subscription="billing")
    await user.enter("Time or age", "0s")
    await user.press("Reset")
    await user.sees("3 messages will never be delivered", DIALOG)
    question = await user.browser.text()
    await world.publish(topic, *"de")
    await user.press("Reset", DIALOG)

    await user.sees("3 messages will never be delivered", "//*[@role='status']")
    assert await world.backlog(topic) == 2
    assert f"Reset billing to {formats.time(asked[0])}?" in question
    await user.sees(f"Reset billing to {formats.time(asked[0])}.")


async def test_a_reset_refuses_a_value_that_it_would_ignore(world: World, user: User) -> None:
    topic = await world.topic()
    await world.group(topic)
    await user.sign_in(world, "root", "subscription", topic=topic, subscription="billing")
    await user.browser.click("//option[. = 'the end']")
    await user.enter("Time or age", "12s")
    await user.press("Reset")
    await user.sees("reset to the end takes no time", ALERT)

    names = {"namespace": namespace_of(topic), "name": "billing"}
    await user.browser.open(world.consoles[0] + url("group", **names))
    await user.enter("Time, offset or shift", "12s")
    await user.press("Preview reset")
    await user.sees("takes no time, offset or shift")


async def test_a_backlog_is_cleared_with_what_arrives_until_the_confirmation(
    world: World, user: User
) -> None:
    topic = await world.topic(partitions=2)
    await world.publish(topic, *"abc")
    await user.sign_in(world, "root", "subscription", topic=topic, subscription="billing")
    await user.press("Clear backlog")
    await user.sees("3 messages will never be delivered", DIALOG)
    await user.sees("arrive before you confirm", DIALOG)
    await world.publish(topic, "d")
    await user.press("Clear backlog", DIALOG)

    await user.sees("Cleared the backlog of billing. This discarded 4 messages.")
    assert await world.backlog(topic) == 0


async def test_a_replay_that_finds_nothing_names_the_retention(world: World, user: User) -> None:
    topic = await world.topic()
    await world.group(topic)
    await user.sign_in(world, "root", "subscription", topic=topic, subscription="billing")
    await user.enter("Time or age", "1h")
    await user.press("Reset")
    await user.sees("retention_minutes", DIALOG)
    await user.press("Reset", DIALOG)
    await user.sees("retention_minutes", "//*[@role='status']")

    names = {"namespace": namespace_of(topic), "name": "billing", "to": "earliest"}
    await user.browser.open(world.consoles[0] + url("group-reset", **names))
    await user.sees("retention_minutes")


@pytest.mark.parametrize("kind", ["queue", "exchange"])
async def test_a_name_is_trimmed_and_created_only_once(world: World, user: User, kind: str) -> None:
    namespace = namespace_of(await world.topic())
    await user.sign_in(world, "root")
    for typed, answer in (("jobs ", f"Created the {kind} jobs."), ("jobs", "exists already")):
        await user.browser.open(world.consoles[0] + url(f"{kind}s", namespace=namespace))
        await user.enter("Queue name" if kind == "queue" else "Name", typed)
        await user.press(f"Create {kind}")
        await user.sees(answer)


async def test_a_redrive_moves_no_more_than_its_question_said(world: World, user: User) -> None:
    topic = await world.topic()
    dead = await world.fail(topic, "first")
    await user.sign_in(world, "root", "dead-letters", topic=dead)
    await user.press("Redrive all")
    await user.sees("publishes 1 dead letter ", DIALOG)
    await world.fail(topic, "second")
    await user.press("Redrive", DIALOG)

    await user.sees("Redrove 1 dead letter.")
    await user.sees("second")


async def test_a_redrive_that_finds_nothing_is_no_success(world: World, user: User) -> None:
    dead = await world.fail(await world.topic(), "first")
    await user.sign_in(world, "root", "dead-letters", topic=dead)
    await user.press("Redrive")
    await user.sees("publishes 1 dead letter ", DIALOG)
    async with world.visitor("root") as other_tab:
        page = await other_tab.get("dead-letters", topic=dead)
        await other_tab.confirm(await other_tab.submit(page, "failed-in="))
        assert "Nothing was redriven" in (await other_tab.submit(page, "failed-in=")).text
    await user.press("Redrive", DIALOG)

    await user.sees("Nothing was redriven", ALERT)


@pytest.mark.parametrize("what", ["topic", "subscription"])
async def test_a_queue_is_named_and_goes_with_what_stores_it(
    world: World, user: User, what: str
) -> None:
    namespace, admin = namespace_of(await world.topic()), world.client.admin
    await admin.queues.create("jobs", namespace=namespace)
    await user.sign_in(world, "root", what, topic=f"{namespace}/jobs", subscription="queue")
    await user.press(f"Delete {what}")
    await user.sees("the queue jobs", DIALOG)
    await user.press(f"Delete {what}", DIALOG)
    await user.sees("the queue jobs", "//*[@role='status']")

    await user.browser.open(world.consoles[0] + url("queues", namespace=namespace))
    await user.sees("There are no queues")


async def test_policies_show_a_retention_by_size_and_keep_their_filter(
    world: World, user: User
) -> None:
    await user.sign_in(world, "root", "policies", topic=await world.topic(), filter="retention")
    await user.browser.type("//input[@id='retention_bytes']", "1GB")
    await user.press("Save policies")
    await user.press("Change", DIALOG)

    await user.sees("Saved retention_bytes.")
    await user.sees("-1 default", "//div[input[@id='retention_minutes']]")
    assert await user.browser.run("return document.querySelector('[name=filter]').value")
