"""Rare situations, most of which another MQTT broker once got wrong."""

from dataclasses import replace

import pytest
from wsproto import ConnectionType, WSConnection, events

from broker.features.mqtt.events import Event
from broker.features.mqtt.feature import Mqtt
from broker.settings import MqttLimits
from magnetar.errors import ConnectionFailed
from tests.broker.protocols.mqtt.offline_sessions import HOW, numbers, offline
from tests.broker.protocols.mqtt.raw import PERSISTENT, Closed, Will, packet
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    ("delay_s", "first", "second", "is_present"),
    [(0, PERSISTENT, PERSISTENT, True), (600, {}, PERSISTENT, False), (600, PERSISTENT, {}, False)],
)
async def test_a_takeover_publishes_a_will_that_is_due(cluster, delay_s, first, second, is_present):
    watcher = await cluster.client()
    await watcher.subscribe("wills")
    await cluster.client("a", will=Will("wills", b"a", delay_s), **first)

    taker = await cluster.client("a", **second)

    await taker.publish("wills", b"end")
    assert taker.session_present == is_present
    assert await watcher.payloads(2) == [b"a", b"end"]


@pytest.mark.extended
async def test_the_end_of_a_session_publishes_its_delayed_will(cluster):
    watcher = await cluster.client()
    await watcher.subscribe("wills")

    (await cluster.client("a", will=Will("wills", b"a", 3_600), session_expiry=1)).drop()

    assert await watcher.payloads() == [b"a"]


@pytest.mark.extended
async def test_all_retained_messages_arrive_beyond_the_queue_limit(cluster):
    one = await cluster.client(receive_maximum=20)
    ids = [one.start_publishing(f"a/{n}/b/c", b"%d" % n, retain=True) for n in range(1_500)]
    await one.response(Event.PUBACK, ids[-1])

    await one.subscribe("a/+/b/#")

    assert await one.payloads(len(ids)) == sorted(numbers(0, len(ids)))


@pytest.mark.parametrize(("before", "after"), [(1, 4), (4, 1)])
async def test_each_connection_has_its_own_receive_maximum(cluster, before, after):
    first = await cluster.client("s", **PERSISTENT, receive_maximum=before)
    await first.subscribe("a")
    await first.publish("a", *numbers(0, 6))
    await first.disconnect()

    second = await cluster.client("s", **PERSISTENT, receive_maximum=after)

    await second.sync()
    assert len(second.messages) == after
    assert await second.payloads(6) == numbers(0, 6)


async def test_an_offline_member_is_given_no_messages(cluster):
    await offline(cluster, "away", "$share/g/a")
    one = await cluster.client()
    await one.subscribe("$share/g/a")

    await one.publish("a", *numbers(0, 6))

    assert await one.payloads(6) == numbers(0, 6)


async def test_websocket_frames_need_not_end_with_packets(cluster):
    raw, client = await cluster.client(None, version=4), WSConnection(ConnectionType.CLIENT)
    raw.writer.write(client.send(events.Request("localhost", "/mqtt", subprotocols=["mqtt"])))
    client.receive_data(await raw.reader.readuntil(b"\r\n\r\n"))
    assert isinstance(next(client.events()), events.AcceptConnection)
    data, received = raw.connect_packet("a") + 2 * packet(Event.PINGREQ << 4, b""), b""

    for part in (data[:1], data[1:-1], data[-1:]):
        raw.writer.write(client.send(events.BytesMessage(part)) + client.send(events.Ping()))

    while len(received) < 8:
        client.receive_data(await raw.reader.read(100) or None)
        received += b"".join(x.data for x in client.events() if not isinstance(x, events.Pong))
    assert received == b"\x20\x02\0\0\xd0\0\xd0\0"


async def test_a_closing_topic_leaves_a_will_to_the_next_owner(cluster):
    await offline(cluster, "watcher", "wills")
    one, topic = await cluster.client("a", will=Will("wills", b"a")), cluster.topic
    witness = await cluster.client()
    topic.closing = True

    one.drop()
    await eventually(lambda: topic.features.get(Mqtt).coordinator.connections == 1)
    await witness.sync()
    await witness.sync()
    topic.abandon()

    watcher = await cluster.client("watcher", **PERSISTENT)
    await watcher.publish("wills", b"end")
    assert await watcher.payloads() == [b"a"]


async def test_a_passing_failure_ends_the_connection_instead_of_refusing_the_message(cluster):
    one = await cluster.client()

    async def fail(_messages, _size_bytes):
        raise ConnectionFailed("try again")

    cluster.topic.features.get(Mqtt).coordinator.intake._store = fail

    with pytest.raises(Closed, match="try again"):
        await one.publish("a", b"1")


@HOW
async def test_the_next_owner_gives_back_what_a_clean_member_held(cluster, how):
    await offline(cluster, "staying", "$share/g/a")
    leaving = await cluster.client()
    await leaving.subscribe("$share/g/a")
    await leaving.publish("a", b"done", b"held")
    await leaving.receive()
    await leaving.sync()

    await cluster.reload(how)
    leaving.drop()

    staying = await cluster.client("staying", **PERSISTENT)
    assert await staying.payloads() == [b"held"]


async def test_a_message_does_not_return_to_a_later_shared_subscription(cluster):
    other, first = [await cluster.client(name, **PERSISTENT) for name in ("other", "first")]
    await first.subscribe("$share/g/secret")
    await first.publish("secret", b"secret")
    await first.peek()
    await first.unsubscribe("$share/g/secret")
    await cluster.reload("snapshot")
    other = await cluster.client("other", **PERSISTENT)
    await other.subscribe("$share/g/public")

    await (await cluster.client("first")).publish("public", b"public")

    assert await other.payloads() == [b"public"]


async def test_a_will_above_the_limit_of_retained_messages_is_only_published(empty_cluster):
    await empty_cluster.add(mqtt=MqttLimits(retained_bytes=50))
    watcher = await empty_cluster.client()
    await watcher.subscribe("+")

    for name in "ab":
        (await empty_cluster.client(will=Will(name, b"gone", retain=True))).drop()
        assert await watcher.payloads() == [b"gone"]

    assert empty_cluster.topic.features.get(Mqtt).stats().retained_messages == 1


async def test_each_repeat_of_a_publish_with_qos_2_gets_a_response(cluster):
    watcher, one = await cluster.client(), await cluster.client()
    await watcher.subscribe("a")

    for duplicate in (False, True, True):
        one.start_publishing("a", b"1", 2, packet_id=1, duplicate=duplicate)
    one.start_publishing("a", b"2", packet_id=2)

    for _ in range(3):
        assert await one.reader.readexactly(4) == b"\x50\x02\0\1"
    assert await watcher.payloads(2) == [b"1", b"2"]


async def test_a_session_with_a_short_queue_reads_its_backlog_once(empty_cluster):
    await empty_cluster.add(mqtt=MqttLimits(queued_per_session=2))
    await offline(empty_cluster, "s", "a")
    await (await empty_cluster.client()).publish("a", *numbers(0, 100))
    counted = []
    empty_cluster.topic.open_fetcher().served = lambda first, last, _size_bytes, **_: (
        counted.append(last.entry.end_ordinal - first)
    )

    one = await empty_cluster.client("s", **PERSISTENT)

    assert await one.payloads(100) == numbers(0, 100)
    assert sum(counted) <= 200


async def test_required_encryption_refuses_only_new_wills(cluster):
    watcher = await cluster.client()
    await watcher.subscribe("wills")
    earlier = await cluster.client("a", will=Will("wills", b"a"))
    cluster.topic.policies = replace(cluster.topic.policies, encryption_required=True)

    with pytest.raises(Closed, match="encryption_required"):
        await cluster.client("b", will=Will("wills", b"b"))
    await cluster.client("c")
    earlier.drop()

    assert await watcher.payloads() == [b"a"]
