"""What any MQTT server does. With REAL_MQTT=HOST:PORT, the tests run against that server."""

import asyncio
import os
import secrets
from contextlib import AsyncExitStack
from itertools import cycle

import pytest
from paho.mqtt import client as paho

from broker.features.mqtt.events import Event
from magnetar.runtime.network import Address
from tests.broker.protocols.mqtt.raw import PERSISTENT, WAIT_S, Closed, Will, connected, packet
from tests.broker.protocols.pulsar.cluster import running_cluster
from tests.chaos.mqtt_device import loop
from tests.support.waiting import eventually_blocking

REAL = os.environ.get("REAL_MQTT")
VERSIONS = pytest.mark.parametrize("version", [3, 4, 5])
NO_LOCAL, KEEPS_RETAIN, ONLY_IF_NEW, NEVER_RETAINED = 4, 8, 16, 32


@pytest.fixture(scope="module")
def addresses():
    if REAL:
        yield [Address.parse(REAL)]
        return
    with running_cluster(mqtt_port=0) as cluster:
        yield [one.mqtt_address for one in cluster.nodes]


@pytest.fixture
def t() -> str:
    """A name for the test's topics and client ids."""
    return secrets.token_hex(6)


@pytest.fixture
async def client(addresses):
    """Returns a new connection, each time at another broker."""
    turns = cycle(addresses)
    async with AsyncExitStack() as stack:
        yield lambda client_id=None, **options: stack.enter_async_context(
            connected(
                next(turns), secrets.token_hex(6) if client_id is None else client_id, **options
            )
        )


@pytest.mark.parametrize("version", [paho.MQTTv311, paho.MQTTv5])
@pytest.mark.parametrize("transport", ["tcp"] if REAL else ["tcp", "websockets"])
def test_paho_publishes_at_one_broker_and_receives_at_another(addresses, t, version, transport):
    events, sent = [], [b"", bytes(range(256)) * 1_000, b"last"]
    clients = [
        paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=version, transport=transport)
        for _ in range(2)
    ]
    clients[0].on_subscribe = lambda *_: events.append("subscribed")
    clients[0].on_message = lambda _client, _data, one: events.append((one.qos, one.payload))

    def poll() -> None:
        assert not any(map(loop, clients))

    def poll_until(condition) -> None:
        eventually_blocking(condition, timeout_s=WAIT_S, pause_s=0, between=poll)

    try:
        for one, address in zip(clients, cycle(addresses)):
            one.connect(address.host, address.port)
        poll_until(lambda: all(one.is_connected() for one in clients))
        clients[0].subscribe(f"{t}/#", 2)
        poll_until(lambda: events)
        for qos, payload in enumerate(sent):
            poll_until(clients[1].publish(f"{t}/a", payload, qos).is_published)
        poll_until(lambda: len(events) > len(sent))
        assert events == ["subscribed", *enumerate(sent)]
    finally:
        for one in clients:
            one.disconnect()


@VERSIONS
async def test_a_message_arrives_with_the_lower_qos(client, t, version):
    publisher = await client(version=version)
    for granted in range(3):
        subscriber = await client(version=version)
        assert await subscriber.subscribe(t, qos=granted) == [granted]
        for qos in range(3):
            await publisher.publish(t, b"%d" % qos, qos=qos)
            [found] = await subscriber.receive()
            assert found[:3] == (t, b"%d" % qos, min(qos, granted))


@pytest.mark.parametrize(
    ("topic_filter", "matched"),
    [
        ("a/#", ["a", "a/", "a/b", "a/b/c"]),
        ("a/+", ["a/", "a/b"]),
        ("+", ["a", "A", "é.b"]),
        ("+/+/c", ["a/b/c", "//c"]),
    ],
)
async def test_wildcards_match_live_and_retained_messages(client, t, topic_filter, matched):
    publisher, live, late = await client(), await client(), await client()
    await live.subscribe(f"{t}/{topic_filter}", f"{t}-end")
    for name in ["a", "a/", "a/b", "a/b/c", "A", "é.b", "//c"]:
        await publisher.publish(f"{t}/{name}", name.encode(), retain=True)
    await late.subscribe(f"{t}/{topic_filter}", f"{t}-end")
    await publisher.publish(f"{t}-end", b"end")

    for one, is_retained in ((live, False), (late, True)):
        *found, end = await one.receive(len(matched) + 1)
        assert {(x.payload.decode(), x.retain) for x in found} == {
            (x, is_retained) for x in matched
        }
        assert end.payload == b"end"


async def test_a_leading_wildcard_skips_dollar_topics(client, t):
    one = await client()
    await one.subscribe(f"+/{t}")

    await one.publish(f"$x/{t}", b"hidden")
    await one.publish(f"x/{t}", b"shown")

    assert await one.payloads() == [b"shown"]


async def test_a_retained_message_is_replaced_and_removed(client, t):
    one = await client()
    await one.publish(f"{t}/a", b"old", b"new", retain=True)
    await one.publish(f"{t}/b", b"gone", b"", retain=True)

    await one.subscribe(f"{t}/+")
    await one.publish(f"{t}/c", b"live")

    assert await one.payloads(2) == [b"new", b"live"]


async def test_subscription_options(client, t):
    one, other = await client(), await client()
    options = NO_LOCAL | KEEPS_RETAIN
    await other.publish(t, b"retained", retain=True)
    await one.subscribe(t, options=NEVER_RETAINED | options)
    await one.subscribe(t, options=ONLY_IF_NEW | options, subscription_id=300)

    await one.publish(t, b"own")
    await other.publish(t, b"live", retain=True)

    [found] = await one.receive()
    assert (found.payload, found.retain, found.properties) == (
        b"live",
        True,
        {"subscription_id": [300]},
    )


async def test_unsubscribing_ends_deliveries(client, t):
    one = await client()
    await one.subscribe(f"{t}/a", f"{t}/b")

    assert await one.unsubscribe(f"{t}/a", f"{t}/none") == [0, 0x11]

    await one.publish(f"{t}/a", b"a")
    await one.publish(f"{t}/b", b"b")
    assert await one.payloads() == [b"b"]


async def test_a_request_keeps_its_properties(client, t):
    properties = {
        "payload_format": 1,
        "content_type": "text/plain",
        "response_topic": f"{t}/reply",
        "correlation_data": b"\0\xff",
        "user": ["b", "1", "a", "大", "b", "2"],
    }
    service, caller = await client(), await client()
    await service.subscribe(t)

    await caller.publish(t, b"?", **properties)

    assert (await service.peek()).properties == properties


@VERSIONS
@pytest.mark.parametrize("qos", [1, 2])
async def test_a_persistent_session_gets_what_it_missed(client, t, version, qos):
    first, publisher = await client(t, version=version, **PERSISTENT), await client()
    await first.subscribe(t, qos=qos)
    await publisher.publish(t, b"a", qos=qos)
    unacknowledged = await first.peek()
    await first.disconnect()
    await publisher.publish(t, b"b", b"c", qos=qos)

    second = await client(t, version=version, **PERSISTENT)

    found = await second.receive(3)
    assert found[0] == unacknowledged._replace(is_duplicate=True)
    assert [one.payload for one in found] == [b"a", b"b", b"c"]
    assert second.session_present or version == 3


async def test_a_clean_start_and_an_expiry_of_zero_end_a_session(client, t):
    await (await client(t, **PERSISTENT)).disconnect()
    second = await client(t, session_expiry=60)
    assert not second.session_present
    await second.disconnect(session_expiry=0)

    assert not (await client(t, **PERSISTENT)).session_present


async def test_disconnect_cannot_set_an_expiry_for_a_session_without_one(client, t):
    watcher, device = await client(), await client(will=Will(t, b"gone"))
    await watcher.subscribe(t)

    device.writer.write(packet(0xE0, b"\0\5\x11" + (60).to_bytes(4)))

    assert await device.closed() == 0x82
    assert await watcher.payloads() == [b"gone"]


async def test_a_released_message_is_not_sent_again(client, t):
    first = await client(t, **PERSISTENT)
    await first.subscribe(t, qos=2)
    await first.publish(t, b"a", qos=2)
    first.send(Event.PUBREC, packet_id := (await first.peek()).packet_id)
    await first.response(Event.PUBREL, packet_id)

    second = await client(t, **PERSISTENT)

    await second.response(Event.PUBREL, packet_id)
    await second.publish(t, b"b")
    assert await second.payloads() == [b"b"]


async def test_a_repeated_publish_with_qos_2_is_delivered_once(client, t):
    subscriber, first = await client(), await client(t, **PERSISTENT)
    await subscriber.subscribe(t)
    await first.response(Event.PUBREC, first.start_publishing(t, b"a", 2, packet_id=7))

    second = await client(t, **PERSISTENT)
    await second.publish(t, b"a", qos=2, packet_id=7, duplicate=True)
    await second.publish(t, b"b", qos=2, packet_id=7)

    assert await subscriber.payloads(2) == [b"a", b"b"]


async def test_the_receive_maximum_limits_what_is_in_flight(client, t):
    one = await client(receive_maximum=2)
    await one.subscribe(t)

    await (await client()).publish(t, b"a", b"b", b"c")

    await one.until(lambda: len(one.messages) == 2)
    await one.sync()
    assert len(one.messages) == 2
    assert await one.payloads(3) == [b"a", b"b", b"c"]


async def test_a_message_above_the_clients_maximum_is_skipped(client, t):
    one = await client(maximum_packet_size=100)
    await one.subscribe(t)

    await (await client()).publish(t, bytes(200), b"small")

    assert await one.payloads() == [b"small"]


async def test_a_second_connection_takes_the_client_id_over(client, t):
    watcher, first = await client(), await client(t, will=Will(t, b"gone"))
    await watcher.subscribe(t)

    await (await client(t)).publish(t, b"back")

    assert await first.closed() in (0x8E, None if REAL else 0x8E)
    assert await watcher.payloads(2) == [b"gone", b"back"]


@VERSIONS
async def test_a_will_is_published_unless_the_client_disconnects(client, t, version):
    watcher = await client()
    await watcher.subscribe(t)

    await (await client(version=version, will=Will(t, b"polite"))).disconnect()
    (await client(version=version, will=Will(t, b"lost", retain=True))).drop()

    assert await watcher.payloads() == [b"lost"]
    await watcher.subscribe(t)
    assert (await watcher.peek()).retain


@pytest.mark.extended
async def test_a_return_cancels_a_delayed_will(client, t):
    watcher = await client()
    await watcher.subscribe(t)
    await (await client(t, will=Will(t, b"cancelled", 600), **PERSISTENT)).disconnect(4)

    await (await client(t, will=Will(t, b"due", 1), **PERSISTENT)).disconnect(4)

    assert await watcher.payloads() == [b"due"]


@pytest.mark.extended
async def test_sessions_and_messages_expire(client, t):
    watcher, kept = await client(), await client(t, **PERSISTENT)
    await kept.subscribe(t)
    await kept.disconnect()
    await watcher.subscribe(f"{t}/will")
    await watcher.publish(t, b"short", message_expiry=1, retain=True)
    await watcher.publish(t, b"long", message_expiry=600)
    brief = await client(f"{t}2", clean=False, session_expiry=2, will=Will(f"{t}/will", b"", 600))

    brief.drop()
    await watcher.receive()  # the end of the session makes the will due

    assert not (await client(f"{t}2", **PERSISTENT)).session_present
    [found] = await (await client(t, **PERSISTENT)).receive()
    assert found.payload == b"long" and found.properties["message_expiry"] < 600
    await watcher.subscribe(t)
    await watcher.publish(t, b"live")
    assert await watcher.payloads() == [b"live"]


@pytest.mark.extended
async def test_a_silent_client_is_disconnected(client, t):
    watcher, silent = await client(), await client(keep_alive_s=1, will=Will(t, b"silent"))
    await watcher.subscribe(t)
    await silent.ping()

    assert await watcher.payloads() == [b"silent"]


async def test_a_shared_subscription_gives_each_message_to_one_member(client, t):
    members, other = [await client(), await client()], await client()
    for one in members:
        await one.subscribe(f"$share/g/{t}")
    await other.subscribe(f"$share/h/{t}")
    sent = [b"%d" % number for number in range(10)]

    await other.publish(t, *sent)

    assert sorted([one for member in members for one in await member.payloads(5)]) == sent
    assert await other.payloads(10) == sent


async def test_a_client_without_an_id_is_given_one(client):
    assert (await client("")).properties["assigned_client_id"]
    with pytest.raises(Closed) as refused:
        await client("", version=4, clean=False)
    assert refused.value.reason == 2


async def test_packets_may_follow_connect_at_once_and_arrive_in_pieces(addresses, client, t):
    watcher = await client()
    await watcher.subscribe(t)

    async with connected(addresses[0], None, version=4) as raw:
        data = raw.connect_packet(t) + packet(0x30, len(t).to_bytes(2) + t.encode() + b"a")
        for part in (data[:1], data[1:5], data[5:] + packet(0xE0, b"")):
            raw.writer.write(part)
            await asyncio.sleep(0.01)

        assert await watcher.payloads() == [b"a"]


@pytest.mark.parametrize(
    "data",
    [
        packet(0x30, b"\0\3a/#\0x"),
        packet(0x30, b"\0\1\xff\0x"),
        packet(0x30, b"\0\1\0\0x"),
        packet(0x30, b"\0\1\n\0x"),
        packet(0x36, b"\0\1a\0\1\0x"),
        packet(0x32, b"\0\1a\0\0\0x"),
        packet(0x80, b"\0\1\0\0\1a\0"),
        packet(0x82, b"\0\1\0\0\1a\3"),
        pytest.param(
            packet(0x10, b"\0\4MQTT\5\2\0\0\0\0\0"),
            marks=pytest.mark.skipif(bool(REAL), reason="Mosquitto 2.0 drops the will here"),
        ),
        b"\x30\xff\xff\xff\xff\1",
    ],
)
async def test_a_malformed_packet_ends_only_its_connection(client, t, data):
    watcher, one = await client(), await client(will=Will(t, b"ended"))
    await watcher.subscribe(t)

    one.writer.write(data)

    await one.closed()
    assert await watcher.payloads() == [b"ended"]
