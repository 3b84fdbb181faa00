"""Devices go on while a transaction is open in their topic (T12)."""

import pytest

from broker.features.mqtt.dispatch.routing import Routing
from broker.features.mqtt.feature import Mqtt
from broker.settings import MqttLimits
from tests.broker.protocols.mqtt.offline_sessions import offline
from tests.broker.protocols.mqtt.raw import PERSISTENT, Will
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("how", ["crash", "snapshot"])
async def test_devices_connect_publish_and_receive_behind_open_transactions(cluster, how):
    await offline(cluster, "hub", "#")
    sdk = await cluster.sdk()
    producer = await sdk.create_producer("mqtt")
    aborted, committed = sdk.transaction(), sdk.transaction()
    await producer.send(b"aborted", transaction=aborted)
    await producer.send(b"committed", transaction=committed)
    device = await cluster.client(will=Will("a", b"will"))
    assert not await device.publish("a", b"before", qos=2)
    await device.disconnect(4)  # with the will
    await eventually(lambda: cluster.topic.features.get(Mqtt).store.queued_messages, 4)

    await cluster.reload(how)

    hub = await cluster.client("hub", **PERSISTENT)
    await hub.publish("a", b"after", qos=2)
    assert await hub.payloads(3) == [b"before", b"will", b"after"]
    await committed.commit()
    assert await hub.payloads() == [b"committed"]
    await aborted.abort()
    await hub.publish("a", b"last")
    assert await hub.payloads() == [b"last"]
    assert not cluster.topic.features.get(Mqtt).store.deferring


@pytest.mark.parametrize(("topic_filter", "commits"), [("#", True), ("$share/g/#", False)])
async def test_only_a_session_with_too_many_deferred_messages_waits(
    empty_cluster, monkeypatch, topic_filter, commits
):
    cluster, catch_up, reads = empty_cluster, Routing.catch_up, []
    monkeypatch.setattr(Routing, "catch_up", lambda *own: reads.append(1) or catch_up(*own))
    await cluster.add(mqtt=MqttLimits(queued_per_session=2))
    sdk, hub, other = await cluster.sdk(), await cluster.client(), await cluster.client()
    await hub.subscribe(topic_filter)
    await other.subscribe("a")
    producer, transaction = await sdk.create_producer("mqtt"), sdk.transaction()
    sent = [b"%d" % one for one in range(5)]
    for payload in sent:
        await producer.send(payload, transaction=transaction)

    await other.publish("a", b"plain")

    assert await other.payloads() == [b"plain"]
    await hub.sync()
    assert not hub.messages and len(reads) <= 2
    assert cluster.topic.features.get(Mqtt).store.queued_messages == 2
    await (transaction.commit() if commits else transaction.abort())
    expected = [*(sent if commits else ()), b"plain"]
    assert await hub.payloads(len(expected)) == expected
