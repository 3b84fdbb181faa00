"""The pages of MQTT sessions and retained messages, with Eclipse Paho as the client."""

import asyncio
from collections.abc import Callable, Iterator

import pytest
from paho.mqtt import client as mqtt

from broker.protocols.http.console.page import url
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import World, namespace_of, tenant_of
from tests.broker.protocols.http.rest.world import token_of
from tests.programs import needs
from tests.support.waiting import eventually

pytestmark = [pytest.mark.extended, needs("chromedriver")]
DIALOG = "//dialog[@open]"
HOSTILE = " <blink>'&x "


class Device:
    """A client of MQTT 3.1.1 with a persistent session, which does not reconnect by itself."""

    def __init__(self, client_id: str) -> None:
        self.paho = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2, client_id, False, reconnect_on_failure=False
        )
        self.got: list[tuple[str, bytes]] = []
        self.had_session: bool | None = None
        self.paho.on_message = lambda _client, _data, x: self.got.append((x.topic, x.payload))
        self.paho.on_connect = lambda _client, _data, flags, *_: setattr(
            self, "had_session", flags.session_present
        )

    async def connect(self, world: World, namespace: str, broker: int = 0) -> Device:
        address, tenant = world.nodes[broker].mqtt_address, namespace.partition("/")[0]
        self.paho.username_pw_set(f"{namespace}/x", f"token:{token_of(tenant)}")
        await asyncio.to_thread(self.paho.connect, address.host, address.port)
        self.paho.loop_start()
        await eventually(lambda: self.had_session is not None)
        return self

    async def subscribe(self, *filters: str) -> None:
        answers = []
        self.paho.on_subscribe = lambda *_: answers.append(True)
        self.paho.subscribe([(one, 1) for one in filters])
        await eventually(lambda: bool(answers))

    async def publish(self, messages: dict[str, str], retain: bool = False) -> None:
        sent = [self.paho.publish(name, text, 1, retain) for name, text in messages.items()]
        await eventually(lambda: all(one.is_published() for one in sent))


@pytest.fixture
def device() -> Iterator[Callable[[str], Device]]:
    made: list[Device] = []
    yield lambda client_id: made.append(Device(client_id)) or made[-1]
    for one in made:
        one.paho.disconnect()
        one.paho.loop_stop()


async def test_a_device_is_found_disconnected_and_ended(all_ports: World, user: User, device):
    world, namespace = all_ports, namespace_of(await all_ports.topic())
    app = await device("app").connect(world, namespace)
    await app.subscribe("status/#")
    lamp = device(HOSTILE)
    lamp.paho.will_set("status/lamp", "gone", 1)
    await lamp.connect(world, namespace, 1)
    await lamp.subscribe("lamp/<b>/#", "$share/crew/jobs")
    for number in range(10):
        await device(f"sensor-{number}").connect(world, namespace, number % 2)

    await user.sign_in(world, namespace.partition("/")[0])
    await user.follow("Devices")
    await user.sees("sensor-9")
    await user.browser.type("//input[@type='search']", "BLINK")
    await user.press("Filter")
    await user.browser.find("//*[@id='devices']//tbody[count(tr) = 1]")
    await user.follow(HOSTILE.strip())
    await user.sees("at broker b2, with MQTT 3.1.1")
    await user.sees("4 B to status/lamp, with QoS 1")
    await user.sees("crew 1 member")
    await user.sees("lamp/<b>/#")
    assert not await user.browser.run("return document.querySelector('blink')")

    await user.follow("{}:{}".format(*lamp.paho.socket().getsockname()))
    await user.follow("Open the device")
    await user.press("Disconnect")
    await user.sees("Its will is published.", DIALOG)
    await user.press("Disconnect", DIALOG)
    await user.sees("An administrator has closed the connection.")
    await eventually(lambda: app.got, [("status/lamp", b"gone")])
    await eventually(lamp.paho.is_connected, False)

    await app.publish({"lamp/<b>/1": "on", "lamp/<b>/2": "off"})
    await user.press("End session")
    await user.sees("its 2 subscriptions and its backlog of 2 messages", DIALOG)
    await user.press("End session", DIALOG)
    await user.sees("and dropped 2 messages.")
    assert (await device(HOSTILE).connect(world, namespace)).had_session is False


async def test_doctor_leads_to_two_devices_with_one_id(all_ports: World, user: User, device):
    world, namespace = all_ports, namespace_of(await all_ports.topic())
    addresses = []
    for number in range(5):
        twin = await device("twin").connect(world, namespace, number % 2)
        addresses.append("{}:{}".format(*twin.paho.socket().getsockname()))

    await user.sign_in(world, namespace.partition("/")[0])
    await user.sees(f"at {addresses[-2]} and {addresses[-1]}, use the client id 'twin'")
    await user.follow("Open the device")
    await user.sees(f"{addresses[-1]} replaced {addresses[-2]}")


async def test_retained_messages_are_browsed_searched_and_deleted(
    all_ports: World, user: User, device
):
    world, namespace = all_ports, namespace_of(await all_ports.topic())
    app = await device("app").connect(world, namespace)
    states = {f"site/{number:02}/state": f'{{"on": {number}}}' for number in range(60)}
    await app.publish(states | {"site": "all", f"/{HOSTILE}": HOSTILE}, retain=True)

    await user.sign_in(world, namespace.partition("/")[0], "devices")
    await user.follow("Browse retained messages")
    await user.sees("site/ 60 all")
    await user.follow("empty level/")
    await user.sees(HOSTILE.strip())
    assert not await user.browser.run("return document.querySelector('blink')")
    await user.follow("All topics")
    await user.follow("site/")
    await user.follow("Next")
    await user.follow("57/")
    await user.follow("state")
    await user.sees("site/57/state")
    assert '"on": 57' in await user.browser.text()
    await user.press("Delete message")
    await user.press("Delete message", DIALOG)
    await user.sees("Nothing is retained here")
    await user.browser.type("//input[@type='search']", "+/58/#")
    await user.press("Search")
    await user.sees("site/58/state")

    await app.subscribe("site/57/state", "site/58/state")
    await eventually(lambda: app.got, [("site/58/state", b'{"on": 58}')])


async def test_a_list_loads_no_topic_and_shows_nothing_of_another_tenant(all_ports: World, device):
    world, own, other = all_ports, await all_ports.topic(), await all_ports.topic()
    for topic in (own, other):
        one = await device(f"of-{tenant_of(topic)}").connect(world, namespace_of(topic))
        await one.subscribe("in")
        await one.publish({"secret": "x"}, retain=True)
        one.paho.disconnect()
    admin, foreign = world.client.admin, f"{namespace_of(other)}/mqtt"

    async def connected() -> int:
        return (await admin.devices.list(state="connected")).page.total

    await eventually(connected, 0)
    for node in world.nodes:
        for link in [*node.broker.mqtt.links.values()]:
            link.close()
    for topic in (own, other):
        await admin.topics.unload(f"{namespace_of(topic)}/mqtt")

    async with world.visitor(tenant_of(own)) as visitor:
        page = await visitor.until(f"of-{tenant_of(own)}", "devices")
        assert "offline" in page.text and tenant_of(other) not in page.html
        assert "of-" not in (await visitor.get("devices", topic=foreign)).text
        names = {"topic": foreign, "name": f"of-{tenant_of(other)}"}
        for name in ("device", "retained"):
            assert (await visitor.get(name, **names)).status == 403
        confirmed = page.form("sign-out")[1] | {"confirmed": ""}
        assert (await visitor.post(url("end-session", **names), confirmed)).status == 403
    assert not [
        x for node in world.nodes for x in node.broker.registry.all() if x.name.endswith("/mqtt")
    ]
