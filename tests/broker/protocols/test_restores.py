"""MQTT's sessions and RocketMQ's half messages after the metadata was restored from a backup."""

import pytest

from broker.protocols.rocketmq import service_pb2 as pb
from magnetar import Client
from tests.broker.protocols.mqtt import raw as mqtt
from tests.broker.protocols.rocketmq import raw as rocketmq
from tests.support.cluster import BROKERS, COLLECTING_BOOKIE, ClusterOnDisk
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

BROKER = BROKERS[0]


@pytest.fixture
async def cluster(tmp_path):
    async with ClusterOnDisk(
        tmp_path, bookie=COLLECTING_BOOKIE, brokers=[BROKER], mqtt_port=0, rocketmq_port=0
    ) as running:
        yield running


@pytest.mark.parametrize("is_ledger_lost", [False, True])
async def test_a_session_gets_what_the_log_has_and_all_new_messages(cluster, is_ledger_lost):
    def connected(client_id="", **options):
        return mqtt.connected(cluster.brokers[BROKER].mqtt_address, client_id, **options)

    async with connected("s", **mqtt.PERSISTENT) as subscriber:
        await subscriber.subscribe("a")
        await subscriber.disconnect()
    async with connected() as publisher:
        await publisher.publish("a", b"before")
        backup = await cluster.backup()
        if is_ledger_lost:
            topic = cluster.brokers[BROKER].broker.registry.get("persistent://public/default/mqtt")
            await topic.log.managed.roll()
        await publisher.publish("a", b"since", b"since")
        await publisher.subscribe("b")  # waits until the state is durable

    await cluster.restore(backup)

    async with connected() as publisher, connected("s", **mqtt.PERSISTENT) as subscriber:
        await publisher.publish("a", b"new", b"last")
        expected = [b"before", *([] if is_ledger_lost else [b"since"] * 2), b"new", b"last"]
        assert await subscriber.payloads(len(expected)) == expected


async def test_half_messages_keep_the_decisions_made_since_the_backup(cluster):
    async with rocketmq.connected(cluster.brokers[BROKER].rocketmq_address) as raw:
        await raw.receive("t")
        names = (b"committed", b"rolled back", b"undecided")
        committed, rolled_back, undecided = [await raw.send_half("t", one) for one in names]
        backup = await cluster.backup()
        await raw.end("t", committed)
        await raw.end("t", rolled_back, pb.ROLLBACK)

    await cluster.restore(backup)

    async with rocketmq.connected(cluster.brokers[BROKER].rocketmq_address) as raw:
        assert rocketmq.bodies(await raw.take("t")) == [b"committed"]
        with pytest.raises(rocketmq.Refused, match="INVALID_TRANSACTION_ID"):
            await raw.end("t", rolled_back)
        assert not await raw.receive("t")
        await raw.end("t", undecided)
        assert rocketmq.bodies(await raw.take("t")) == [b"undecided"]


@pytest.mark.parametrize("is_copied_before", [False, True])
async def test_a_session_goes_on_if_its_messages_were_moved_since(cluster, is_copied_before):
    name = "persistent://public/default/mqtt"

    def connected(client_id="", **options):
        return mqtt.connected(cluster.brokers[BROKER].mqtt_address, client_id, **options)

    async def is_log_deleted():
        topic = cluster.brokers[BROKER].broker.registry.get(name)
        await topic.log.managed.roll()
        await topic.maintain()
        return not (topic.log.managed.size_bytes or topic.owed.is_running)

    async with connected("s", **mqtt.PERSISTENT) as subscriber:
        await subscriber.subscribe("a")
        await subscriber.disconnect()
    async with (
        connected() as publisher,
        Client(f"magnetar://{cluster.brokers[BROKER].address}") as sdk,
    ):
        await sdk.admin.policies.set({"retention_minutes": 1, "retention_bytes": 0}, topic=name)
        await publisher.publish("a", b"before")
        if is_copied_before:
            await eventually(is_log_deleted)
        backup = await cluster.backup()
        await publisher.publish("a", b"since")
        await eventually(is_log_deleted)
    for bookie in cluster.bookies.values():
        bookie.garbage._absent_for_s = 0
        await bookie.garbage.collect()  # only notes what is absent
        await bookie.garbage.collect()

    await cluster.restore(backup)

    async with connected() as publisher:
        await eventually(is_log_deleted)
        await publisher.publish("a", b"new")
    async with connected("s", **mqtt.PERSISTENT) as subscriber:
        assert await subscriber.payloads() == [b"new"]


@pytest.mark.parametrize("is_log_cut", [False, True])
async def test_the_log_supplies_the_retained_messages_of_a_lost_state_ledger(cluster, is_log_cut):
    def connected():
        return mqtt.connected(cluster.brokers[BROKER].mqtt_address)

    async with connected() as publisher:
        topic = cluster.brokers[BROKER].broker.registry.get("persistent://public/default/mqtt")
        await publisher.publish("old", b"not retained")
        await topic.log.managed.roll()
        await publisher.publish("removed", b"1", b"", retain=True)
        await publisher.publish("a", b"before", retain=True)
        backup = await cluster.backup()
        await publisher.publish("b", b"since", retain=True)
        await topic.state.compact()
        if is_log_cut:
            await topic.truncate(topic.log.managed.record.oldest_ledger)
        await eventually(lambda: not topic.log.managed.doomed_ledgers)
    for bookie in cluster.bookies.values():
        bookie.garbage._absent_for_s = 0
        await bookie.garbage.collect()  # only notes what is absent
        await bookie.garbage.collect()

    await cluster.restore(backup)

    async with connected() as subscriber:
        await subscriber.subscribe("#")
        await subscriber.publish("b", b"end")
        assert await subscriber.payloads() == [b"before"]
        assert await subscriber.payloads(2) == [b"since", b"end"]
