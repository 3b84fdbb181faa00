"""Guards the cost of routing a message by counting Python calls."""

from functools import partial

import pytest

from broker.features.mqtt.events import Event
from broker.features.mqtt.feature import Mqtt
from tests.broker.call_counts import calls_per_message, total
from tests.support.waiting import eventually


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


@pytest.mark.parametrize("qos", [1, 2])
async def test_an_owner_neither_encodes_its_own_clients_events_nor_reads_what_they_publish(
    cluster, qos
):
    subscriber = await cluster.client()
    await subscriber.subscribe("devices/#", qos=qos)
    device = await cluster.client("device")

    async def send() -> None:
        await device.publish("devices/1", b"on", qos=qos)
        assert await subscriber.payloads() == [b"on"]

    calls = await calls_per_message([send])

    assert total(calls, "broker/features/mqtt/dispatch/routing.py:_route") == pytest.approx(1)
    assert total(calls, "broker/features/mqtt/events.py:encode_events") == 0
    assert total(calls, "broker/features/mqtt/messages.py:heading_at") == 0


async def test_the_steps_of_qos_2_wait_for_the_current_write_and_then_share_one(
    cluster, monkeypatch
):
    device = await cluster.client("device")
    packet_ids = [device.start_publishing("a", b"on", 2) for _ in range(5)]
    for packet_id in packet_ids:
        await device.response(Event.PUBREC, packet_id)
    journal = cluster.topic.features.get(Mqtt).coordinator._journal
    await eventually(lambda: journal.is_idle)
    write, held = cluster.topic.write_state, []
    monkeypatch.setattr(cluster.topic, "write_state", lambda *arguments: held.append(arguments))

    received = journal._store.by_client["device"].received
    for packet_id in packet_ids:
        device.send(Event.PUBREL, packet_id)
        await eventually(partial(received.isdisjoint, [packet_id]))
    [first] = held
    write(*first)
    await device.response(Event.PUBCOMP, packet_ids[0])
    [_, second] = held
    monkeypatch.undo()
    write(*second)

    for packet_id in packet_ids[1:]:
        await device.response(Event.PUBCOMP, packet_id)
