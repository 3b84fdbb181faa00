"""A client's pings, while its publishes wait."""

import pytest

from broker.features.mqtt.events import Event
from broker.protocols.mqtt import read_ahead
from tests.broker.protocols.mqtt.raw import Will, packet
from tests.support.waiting import eventually

PICTURE = bytes(100_000)
PICTURES = 30
"""They exceed a connection's credit and one read of its socket."""


async def limit(cluster, rate_bytes):
    admin = (await cluster.sdk()).admin
    await admin.policies.set({"publish_rate_bytes": rate_bytes}, namespace="public/default")


async def throttled(cluster, *, qos=1, keep_alive_s=3_600, **options):
    """Return a client whose publishes wait, and its connection at the broker."""
    await limit(cluster, 1_000)
    camera = await cluster.client("camera", keep_alive_s=keep_alive_s, **options)
    [connection] = cluster.nodes[0]._handlers[-1].connections
    for _ in range(PICTURES):
        camera.start_publishing("a", PICTURE, qos)
    return camera, connection


@pytest.mark.parametrize(("version", "qos"), [(4, 0), (5, 1)])
async def test_each_ping_behind_waiting_publishes_is_answered_once(cluster, version, qos):
    camera, _ = await throttled(cluster, version=version, qos=qos)

    for _ in range(3):
        await camera.ping()
        camera.start_publishing("a", packet(Event.PINGREQ << 4, b""), qos)

    assert cluster.topic.log.end_ordinal < PICTURES
    await limit(cluster, None)
    await camera.sync()
    await camera.ping()
    await eventually(lambda: cluster.topic.log.end_ordinal, PICTURES + 3)
    await eventually(lambda: cluster.nodes[0].broker.memory.mqtt.taken_bytes < 10_000)


async def test_a_refusal_among_the_waiting_publishes_repeats_no_response(cluster):
    camera, connection = await throttled(cluster)
    for _ in range(10):
        camera.start_publishing("a", PICTURE)
        await camera.ping()

    def refuse(event):
        connection.received(Event(Event.PUBACK, event.packet_id, reason=0x87, problem="no"))
        return False

    connection._may_publish = refuse
    await limit(cluster, None)

    await camera.sync()
    await camera.ping()


async def test_reading_ahead_has_a_limit_and_counts_in_the_budget(cluster, monkeypatch):
    monkeypatch.setattr(read_ahead, "MAX_READ_AHEAD_BYTES", 1 << 20)
    camera, connection = await throttled(cluster)

    await eventually(lambda: connection._is_read_paused)

    assert 1 << 20 <= len(connection._received) < 1.5 * (1 << 20)
    assert cluster.nodes[0].broker.memory.mqtt.taken_bytes > 1 << 20
    await limit(cluster, None)
    await camera.ping()
    assert await camera.response(Event.PUBACK, PICTURES) == [0]


async def test_what_was_read_ahead_does_not_wait_for_the_memory_that_it_holds(cluster):
    camera, _ = await throttled(cluster)
    await camera.ping()

    with (requests := cluster.nodes[0].broker.memory.mqtt).holding("public", requests.max_bytes):
        await limit(cluster, None)
        assert await camera.response(Event.PUBACK, PICTURES) == [0]


@pytest.mark.parametrize("says_goodbye", [True, False])
async def test_what_was_read_ahead_is_handled_after_the_client_has_gone(cluster, says_goodbye):
    camera, connection = await throttled(cluster, qos=0, will=Will("will", b"gone"))
    camera.writer.write(packet(Event.DISCONNECT << 4, b"") * says_goodbye)
    camera.writer.close()
    await eventually(lambda: connection._is_lost)

    await limit(cluster, None)

    await eventually(lambda: cluster.nodes[0]._handlers[-1].connections, set())
    await eventually(lambda: cluster.topic.log.end_ordinal, PICTURES + (not says_goodbye))
    assert not cluster.nodes[0].broker.memory.mqtt.taken_bytes


@pytest.mark.parametrize("end", ["close", "abort"])
async def test_a_stopping_port_frees_what_a_lost_connection_has_read_ahead(cluster, end):
    camera, connection = await throttled(cluster, qos=0)
    camera.writer.close()
    await eventually(lambda: connection._is_lost)

    getattr(connection, end)()

    assert not cluster.nodes[0]._handlers[-1].connections
    assert not cluster.nodes[0].broker.memory.mqtt.taken_bytes
