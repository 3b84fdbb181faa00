"""Devices do not get a message that was redriven for a subscription of their topic."""

from tests.broker.redriving import fail


async def test_a_device_gets_a_message_once_although_it_is_redriven(cluster):
    device, sdk = await cluster.client("hub"), await cluster.sdk()
    await device.subscribe("#")
    await device.publish("a", b"first")
    await fail(sdk, "mqtt", "billing", 1)

    assert (await sdk.redrive("mqtt-billing-dead")).moved == 1

    await device.publish("a", b"next")
    assert await device.payloads(2) == [b"first", b"next"]
