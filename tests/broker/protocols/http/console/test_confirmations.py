"""A confirmation does what its question said, and a notice says what was done."""

from __future__ import annotations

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
