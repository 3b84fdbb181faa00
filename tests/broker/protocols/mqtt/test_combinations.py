"""Cases in which several MQTT features meet each other, or a change of owner."""

import pytest

from broker.features.mqtt.events_pb2 import Message
from broker.features.mqtt.feature import Mqtt
from broker.features.mqtt.state.records import Retained
from metadata.ledgers import LedgerRepository
from metadata.topics import all_topics
from tests.broker.protocols.mqtt.conftest import TOPIC
from tests.broker.protocols.mqtt.offline_sessions import NO_RETENTION, Fleet, offline
from tests.broker.protocols.mqtt.retaining import all_retained, filled
from tests.broker.protocols.mqtt.system_figures import end_interval, figures_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

AS_PUBLISHED = 1 << 3


async def test_a_snapshot_during_a_planned_move_loses_no_message_with_qos_0(cluster):
    one = await cluster.client()
    await one.subscribe("a", qos=0)
    producer, topic = await (await cluster.sdk()).create_producer("mqtt"), cluster.topic
    await topic.features.get(Mqtt).hand_off()
    await producer.send(b"during", partition_key="a")
    await topic.state.compact()

    await cluster.reload("unload")

    await one.publish("a", b"after")
    assert await one.payloads() == [b"during"]


async def test_a_resumed_connection_gets_the_figures_of_the_new_owner(cluster):
    old = await cluster.client()
    await old.publish("a", b"")
    await old.subscribe("$SYS/broker/messages/received")
    assert await figures_of(old) == {"messages/received": "1"}
    await cluster.reload("unload")
    await (await cluster.client()).subscribe("$SYS/broker/version")
    await old.sync()

    end_interval(cluster)

    assert await figures_of(old) == {"messages/received": "0"}


async def test_a_message_that_an_older_release_has_retained_under_sys_can_be_removed(cluster):
    device, name = await cluster.client(), "$SYS/old"
    await device.publish("a", b"")
    stored = Message(topic=name, payload=b"old", retain=True).SerializeToString()
    cluster.topic.features.get(Mqtt).store.apply(Retained(name, 0, stored))
    await cluster.reload("snapshot")
    assert await all_retained(cluster, name) == {name: b"old"}
    assert await device.publish(name, b"new", retain=True) == 0x87

    assert await device.publish(name, b"", retain=True, qos=2) == 0

    await cluster.reload("crash")
    assert await all_retained(cluster, name) == {}
    assert await device.publish(name, b"", retain=True) == 0x87


async def test_a_message_keeps_its_retain_flag_when_its_member_ends(cluster):
    leaving, staying = await cluster.client(), await cluster.client()
    await leaving.subscribe("$share/g/a", options=AS_PUBLISHED)
    await staying.publish("a", b"1", retain=True)
    assert (await leaving.peek()).retain
    await staying.subscribe("$share/g/a", options=AS_PUBLISHED)

    await leaving.disconnect()

    assert (await staying.peek()).retain


async def test_both_kinds_of_runs_belong_to_their_topic_and_are_deleted_with_it(empty_cluster):
    cluster = await filled(empty_cluster)
    await offline(cluster, "lamp", "lamp")
    fleet = Fleet(cluster, (await cluster.sdk()).admin)
    await fleet.set(**NO_RETENTION)
    await fleet.publish("lamp", b"on")
    await eventually(fleet.maintain, [1])
    await cluster.reload("crash")
    await cluster.client()
    store = cluster._made.store.open_session()
    records = LedgerRepository(store)

    async def unowned() -> set[int]:
        owned = {one async for topic in all_topics(store) for one in topic.every_ledger}
        return {one async for one in records.list()} - owned

    await eventually(unowned, set())
    ledgers = {*cluster.topic.log.managed.record.every_ledger}
    await fleet.admin.topics.delete(TOPIC, force=True)

    assert not ledgers & {one async for one in records.list()}
