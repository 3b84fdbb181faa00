"""Publishes retained messages, and reads them back."""

from broker.features.mqtt.events import Event
from broker.features.mqtt.feature import Mqtt
from broker.features.mqtt.retained.table import RetainedTable
from broker.settings import MqttLimits
from tests.support.waiting import eventually

SMALL = MqttLimits(retained_bytes=32 << 10)
"""About six messages fill a run."""
NAMES = [f"t/{number:02}" for number in range(30)]


def table_of(cluster) -> RetainedTable:
    return cluster.topic.features.get(Mqtt).store.retained


def stored_of(cluster):
    return cluster.topic.log.managed.record.retained


async def retain(client, names, payload=b"old", **options) -> None:
    ids = [client.start_publishing(one, payload, retain=True, **options) for one in names]
    for one in ids:
        assert await client.response(Event.PUBACK, one) == [0]


async def until_stored(cluster) -> None:
    """Wait until at most a few messages are in memory only, and no run is being written."""
    await eventually(
        lambda: (
            table_of(cluster).recent.memory_bytes < SMALL.retained_bytes // 16
            and table_of(cluster).writing is None
            and not stored_of(cluster).unfinished
        )
    )


async def all_retained(cluster, topic_filter="#") -> dict[str, bytes]:
    one = await cluster.client()
    await one.subscribe(topic_filter, qos=0)
    sessions = cluster.topic.features.get(Mqtt).store.sessions
    await eventually(lambda: not any(x.reading for x in sessions.values() if not x.is_persistent))
    await one.sync()
    found = [*one.messages]
    await one.disconnect()
    assert all(x.retain for x in found) and len({x.topic for x in found}) == len(found)
    return {x.topic: x.payload for x in found}


async def filled(cluster, limits=SMALL):
    """Start a broker that has the message `old` for each of NAMES, in runs."""
    await cluster.add(mqtt=limits)
    await retain(publisher := await cluster.client(), NAMES)
    await publisher.disconnect()
    await until_stored(cluster)
    assert stored_of(cluster).runs
    return cluster
