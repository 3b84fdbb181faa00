"""A site fails over while devices are connected."""

import pytest

from broker.features.mqtt.feature import Mqtt
from magnetar.errors import NotSupported
from tests.broker.peers.failing_over import fail_over, replicate
from tests.broker.peers.sites import sites, stored
from tests.broker.protocols.mqtt.conftest import TOPIC
from tests.broker.protocols.mqtt.raw import Will, connected
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.fixture
async def both():
    async with sites("east", "west", mqtt_port=0) as (east, west):
        await replicate(east)
        await eventually(lambda: west.admin.policies.get(namespace="public/default"))
        yield east, west


async def test_a_retained_message_is_deleted_at_the_active_site_and_so_at_both(both):
    east, west = both

    async def retained(site):
        return [one.mqtt_topic for one in (await site.admin.devices.list_retained()).nodes]

    async with connected(east.node.mqtt_address, "d") as device:
        await device.publish("state", b"on", retain=True)
        await fail_over(east, "west")
    await eventually(lambda: retained(west), ["state"])

    with pytest.raises(NotSupported, match="west"):
        await east.admin.devices.delete_retained("state")
    await west.admin.devices.delete_retained("state")

    await eventually(lambda: retained(east), [])


async def test_a_site_on_standby_publishes_no_will(both):
    east, _ = both
    async with connected(east.node.mqtt_address, "d", will=Will("state", b"offline")) as device:
        await device.publish("state", b"online")
        await fail_over(east, "west")
        assert await device.closed() == 0x8B
    mqtt = east.node.broker.registry.get(TOPIC).features.get(Mqtt)

    for timer in [*mqtt.coordinator.clients._timers.values()]:
        timer._run()

    await eventually(lambda: not mqtt.store.sessions)
    assert await stored(east.client, TOPIC) == [b"online"]


async def test_a_site_that_has_had_no_device_has_the_retained_messages(both):
    east, west = both
    async with connected(east.node.mqtt_address) as device:
        await device.publish("removed", b"1", b"", retain=True)
        await device.publish("state", b"1", b"2", retain=True)
    await eventually(lambda: stored(west.client, TOPIC), [b"1", b"", b"1", b"2"])
    west.node.broker.registry.get(TOPIC).abandon()

    await fail_over(east, "west")

    async with connected(west.node.mqtt_address) as device:
        await device.subscribe("#")
        await device.publish("state", b"end")
        assert await device.payloads() == [b"2"]
