"""The topics that begin with `$`."""

import pytest

from broker.features.mqtt.feature import Mqtt
from broker.features.mqtt.system_topics import MAX_UNREAD_BYTES
from tests.broker.protocols.mqtt.raw import PERSISTENT, Closed, Will
from tests.broker.protocols.mqtt.system_figures import end_interval, figures_of

NO_RETAINED = 2 << 4


async def test_the_figures_are_those_of_the_clients_topic_and_are_not_stored(cluster):
    device, probe = await cluster.client(), await cluster.client()
    other = await cluster.client(user="public/default/other/x")
    await (await cluster.client("away", **PERSISTENT)).disconnect()
    await device.subscribe("#", "$share/g/b")
    await device.publish("a", b"123", b"45", retain=True)
    await device.receive(2)
    await probe.subscribe("$SYS/#", subscription_id=7)
    await other.subscribe("$SYS/broker/clients/total", "$SYS/broker/messages/received")
    await probe.sync()

    assert {(x.qos, x.retain, *x.properties["subscription_id"]) for x in probe.messages} == {
        (0, True, 7)
    }
    found = await figures_of(probe)
    expected = {
        "clients/total": "3",
        "clients/connected": "2",
        "clients/disconnected": "1",
        "clients/maximum": "3",
        "subscriptions/count": "2",
        "shared_subscriptions/count": "1",
        "retained messages/count": "1",
        "publish/messages/received": "2",
        "publish/bytes/sent": "5",
        "load/messages/received/1min": "0.00",
    }
    assert {name: found[name] for name in expected} == expected
    assert found["uptime"].endswith(" seconds") and found["version"].startswith("magnetar")
    assert await figures_of(other) == {"clients/total": "1", "messages/received": "0"}

    await device.publish("$other", b"6")
    end_interval(cluster)
    changed = await figures_of(probe)
    assert changed["messages/received"] == "3" and "clients/total" not in changed
    assert 2 < float(changed["load/messages/received/1min"]) <= 3
    assert not await figures_of(device) and cluster.topic.log.end_ordinal == 3


async def test_a_subscription_gets_its_figures_at_the_next_interval_if_not_at_once(cluster):
    probe, member = await cluster.client("probe"), await cluster.client()
    await probe.subscribe("$SYS/broker/clients/total", options=NO_RETAINED)
    await member.subscribe("$share/g/$SYS/broker/clients/total")
    assert not await figures_of(probe)
    end_interval(cluster)
    assert await figures_of(probe) == await figures_of(member) == {"clients/total": "2"}

    online = cluster.topic.features.get(Mqtt).coordinator._delivery.online
    slow = next(one for one in online.values() if one.client_id == "probe")
    slow.unread_bytes += MAX_UNREAD_BYTES
    await probe.subscribe("$SYS/broker/version")
    end_interval(cluster)
    assert not await figures_of(probe)
    slow.unread_bytes -= MAX_UNREAD_BYTES
    end_interval(cluster)
    assert "version" in await figures_of(probe)


async def test_no_client_can_forge_a_figure(cluster):
    probe, device = await cluster.client(), await cluster.client()
    await probe.subscribe("$SYS/broker/uptime", "$SYS/+/connection/#", "mqtt", options=NO_RETAINED)

    assert await device.publish("$SYS/broker/uptime", b"forged", retain=True) == 0x87
    with pytest.raises(Closed, match="only the broker"):
        await cluster.client(will=Will("$SYS/broker/uptime", b"forged"))
    producer = await (await cluster.sdk()).create_producer("mqtt")
    await producer.send(b"forged", partition_key="$SYS/broker/uptime")
    assert await device.publish(state := "$SYS/broker/connection/edge/state", b"1") == 0

    assert [one.topic for one in await probe.receive(2)] == ["mqtt", state]


async def test_a_queue_filter_is_shared_as_in_emqx_and_plain_as_in_mosquitto(cluster):
    workers = [await cluster.client(version=version) for version in (4, 5)]
    device = await cluster.client()
    for one in workers:
        assert await one.subscribe("a/#/b", "$queue/jobs/+", "$queue/", qos=1) in (
            [0x80, 1, 1],
            [0x8F, 1, 1],
        )

    await device.publish("jobs/1", b"1", b"2")
    await device.publish("$queue/jobs/1", b"plain")

    assert [await one.payloads(2) for one in workers] == [[b"1", b"plain"], [b"2", b"plain"]]
    assert await workers[1].unsubscribe("$queue/jobs/+", "$queue/none") == [0, 0x11]
    await device.publish("jobs/1", b"3", b"4")
    assert await workers[0].payloads(2) == [b"3", b"4"]


async def test_a_publish_that_asks_for_a_delay_is_refused_unless_it_has_a_subscriber(cluster):
    device = await cluster.client()
    await device.subscribe("lamp")
    assert await device.publish("$delayed/5/lamp", b"off") == 0x90

    await device.subscribe("$delayed/#")
    assert await device.publish("$delayed/5/lamp", b"off") == 0
    assert await device.payloads() == [b"off"]
