"""Pages follow the cluster as a whole, and can be used on a phone."""

import pytest

from broker.protocols.http.console.page import url
from magnetar.errors import Unauthorized
from tests.broker.protocols.http.console.protocol_clients import Device
from tests.broker.protocols.http.console.transacting import client_of
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import World, namespace_of
from tests.programs import needs

pytestmark = [needs("chromedriver"), pytest.mark.extended]
SCROLLS_SIDEWAYS = """
return [document.documentElement, ...document.querySelectorAll(".scroll")]
  .some(box => box.scrollWidth > box.clientWidth + 1);
"""


async def test_a_device_that_reconnects_can_be_disconnected(all_ports: World, user: User) -> None:
    world, namespace = all_ports, namespace_of(await all_ports.topic())
    async with Device(world, namespace, "sensor"):
        pass
    await user.sign_in(world, "root", "device", namespace=namespace, name="sensor")
    await user.sees("Offline")

    async with Device(world, namespace, "sensor"):
        await user.sees("Disconnect", "//button")


async def test_the_first_refusal_of_a_user_appears(world: World, user: User) -> None:
    topic = await world.topic()
    await user.sign_in(world, "root", "user", name="guest")

    async with client_of(world, "guest") as guest:
        with pytest.raises(Unauthorized):
            await guest.create_producer(topic)
    await user.sees("Recent refusals")


async def test_delayed_messages_appear_with_their_payloads(world: World, user: User) -> None:
    topic = await world.topic(partitions=2)
    await user.sign_in(world, "root", "delayed", topic=topic)

    await world.publish(topic, "remind Ada", deliver_after=3_600)
    await user.sees("remind Ada")


async def test_the_filter_of_delayed_messages_takes_now_and_survives_a_mistake(
    world: World, user: User
) -> None:
    topic = await world.topic()
    await world.publish(topic, "remind Ada", deliver_after=3_600)
    await user.sign_in(world, "root", "delayed", topic=topic, after="now")
    await user.sees("remind Ada")

    await user.enter("Due before", "soon")
    await user.press("Filter")
    await user.sees("Invalid time 'soon'")
    await user.sees("Due before")


async def test_a_phone_has_a_small_menu_and_no_sideways_scrolling(world: World, user: User) -> None:
    topic = await world.topic()
    await world.publish(topic, "now")
    await world.publish(topic, "later", deliver_after=3_600)
    await user.browser.look(390, 800, "light")
    await user.sign_in(world, "root")

    for page in ("delayed", "topic", "topics"):
        await user.browser.open(world.consoles[0] + url(page, topic=topic))
        await user.sees("orders")
        assert not await user.browser.run(SCROLLS_SIDEWAYS), page
        assert await user.browser.run("return document.querySelector('main').offsetTop") < 70
    await user.press("Menu")
    await user.follow("Subscriptions", "//header")
    await user.sees("billing")
    assert not await user.browser.run(SCROLLS_SIDEWAYS)
