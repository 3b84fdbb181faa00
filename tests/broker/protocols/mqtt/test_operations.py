"""What operators see of MQTT sessions, and how their tools treat them."""

import aiohttp
import pytest

from broker.cluster.balance.load import _moves_without_loss
from magnetar.admin.topic_values import MqttStats
from magnetar.errors import ResourceInUse
from tests.broker.protocols.mqtt.offline_sessions import offline
from tests.broker.protocols.mqtt.raw import PERSISTENT
from tests.support.waiting import eventually


@pytest.fixture
async def publisher(cluster):
    """The offline session `<late>` has missed two messages."""
    await offline(cluster, "<late>", "a", "b")
    one = await cluster.client()
    await one.publish("a", b"1", b"2", retain=True)
    return one


async def test_sessions_appear_in_stats_doctor_console_and_metrics(cluster, publisher, monkeypatch):
    monkeypatch.setattr("broker.service.doctor.hold_rules.MQTT_BACKLOG_MESSAGES", 2)
    admin, url = (await cluster.sdk()).admin, f"http://{cluster.nodes[0].admin_address}"

    stats = (await admin.topics.stats("mqtt")).mqtt
    assert stats == MqttStats(1, 2, 2, 2, 1, stats.retained_bytes, "<late>", 2, "", 0, 2)
    assert "'<late>' of mqtt is 2 messages behind" in str(await admin.diagnose("mqtt"))
    assert "MQTT session '<late>' needs the messages from 0 on" in str(
        await admin.topics.why_space("mqtt")
    )
    async with aiohttp.ClientSession() as http:
        page = await (await http.get(f"{url}/console/topic", params={"topic": "mqtt"})).text()
        metrics = await (await http.get(f"{url}/metrics")).text()
    assert "&lt;late&gt;" in page and "magnetar_broker_mqtt_queued_messages 2" in metrics


async def test_sessions_keep_their_topic_from_a_deletion_but_not_the_balancer(cluster, publisher):
    assert _moves_without_loss(cluster.topic)
    await publisher.disconnect()
    await cluster.reload("unload")

    with pytest.raises(ResourceInUse, match="1 MQTT sessions"):
        await (await cluster.sdk()).admin.topics.delete("mqtt")


async def test_a_backlog_quota_counts_what_sessions_need(cluster, publisher):
    admin = (await cluster.sdk()).admin
    await publisher.publish("a", bytes(20_000))
    policies = {"backlog_quota_bytes": 10_000, "backlog_quota_policy": "producer_reject"}
    await admin.policies.set(policies | {"retention_minutes": 60}, topic="mqtt")

    async def reason_after_maintenance():
        await cluster.topic.maintain()
        return await publisher.publish("other", b"")

    await eventually(reason_after_maintenance, 0x97)
    await (await cluster.client("<late>", **PERSISTENT)).receive(3)
    await eventually(reason_after_maintenance, 0)


async def test_doctor_warns_until_a_growing_topic_has_a_retention(cluster):
    sdk = await cluster.sdk()
    async with sdk.create_producer("mqtt") as producer:
        await producer.send(b"a topic with messages gets no default retention")
    admin, device = sdk.admin, await cluster.client()

    async def commands():
        return [(one.severity, one.command) for one in await admin.diagnose() if one.topic]

    await device.publish("a", b"small")
    assert await commands() == []
    await device.publish("a", bytes(1 << 20))
    command = "magnetar admin policies set retention_minutes=60 --topic mqtt"
    assert await commands() == [("warning", command)]
    await cluster.reload("unload")
    await device.publish("a", b"in a new ledger")
    assert [one.command for one in await admin.diagnose("mqtt") if one.topic] == [command]
    await admin.policies.set({"retention_minutes": 60}, topic="mqtt")
    await eventually(commands, [])


async def test_the_largest_backlog_is_not_hidden_by_an_older_one(cluster, publisher):
    await offline(cluster, "backend", "c")
    await publisher.publish("c", b"1", b"2", b"3")

    stats = await (await cluster.sdk()).admin.topics.stats("mqtt")

    owed = [(one.name, one.backlog_messages) for one in stats.holds if one.name]
    assert (owed, stats.mqtt.backlog_messages) == ([("backend", 3), ("<late>", 2)], 2)
