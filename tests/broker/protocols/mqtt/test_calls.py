"""Guards the cost of routing a message by counting Python calls."""

from __future__ import annotations

from functools import partial

import pytest

from tests.broker.call_counts import calls_per_message, total


@pytest.mark.extended
async def test_a_message_from_one_of_many_devices_to_a_subscriber(cluster):
    subscriber = await cluster.client(version=4)
    await subscriber.subscribe("devices/#", qos=0)
    devices = [await cluster.client(f"device-{number}", version=4) for number in range(40)]

    calls = await calls_per_message(
        [partial(one.publish, f"devices/{at}", b"on") for at, one in enumerate(devices)]
    )

    assert await subscriber.payloads(40) == [b"on"] * 40
    of_sdk = total(calls, "client/magnetar/mqtt_filters.py", "client/magnetar/entry/view.py")
    assert 50 < total(calls, "broker/protocols/mqtt/", "broker/features/mqtt/") + of_sdk < 104
