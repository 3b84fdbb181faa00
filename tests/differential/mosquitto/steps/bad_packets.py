"""Packets that break the specification. Each is sent by a client of its own, which has a will."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from tests.broker.protocols.mqtt.raw import packet
from tests.differential.mosquitto import packets
from tests.differential.mosquitto.packets import V5, acknowledgement, encode_properties, text
from tests.differential.mosquitto.peer import Closed, Peer
from tests.differential.mosquitto.session import Session
from tests.differential.mosquitto.steps.connecting import connect
from tests.differential.mosquitto.steps.registry import Chance, action
from tests.differential.subject import Observation

TOPIC = "$bad"
"""No filter of the other steps matches it."""
PACKET_ID = 60_000
"""No other packet has it."""


def _publish(topic: str = TOPIC, qos: int = 0, packet_id: int = PACKET_ID, **more: Any) -> Any:
    return lambda version: packets.publish(version, packet_id, topic, "bad", qos, **more)


def _with(**properties: Any) -> Any:
    return _publish(properties=properties)


def _subscribe(name: str, options: int = 0, packet_id: int = PACKET_ID, **properties: Any) -> Any:
    return lambda version: packets.subscribe(version, packet_id, {name: options}, properties)


def _fixed(data: bytes) -> Any:
    return lambda _version: data


IN_ALL_VERSIONS: dict[str, Callable[[int], bytes]] = {
    "topic with plus": _publish("$bad/+"),
    "topic with hash": _publish("$bad/#"),
    "topic is empty": _publish(""),
    "topic with null": _publish("$bad\0"),
    "topic with control character": _publish("$bad\x01"),
    "topic is not UTF-8": lambda v: packet(0x30, b"\0\2$\xff" + encode_properties(v)),
    "topic is too deep": _publish("$bad" + "/x" * 250),
    "publish to $SYS": _publish("$SYS/broker/uptime", 1),
    "publish with QoS 3": _publish(qos=3),
    "publish with id 0": _publish(qos=1, packet_id=0),
    "publish ends early": _fixed(packet(0x30, b"\0\x09a")),
    "duplicate with QoS 0": _publish(duplicate=True),
    "filter with inner hash": _subscribe("$bad/#/x"),
    "filter with partial plus": _subscribe("$bad/x+"),
    "filter is empty": _subscribe(""),
    "filter of a group is missing": _subscribe("$share/group"),
    "filter to remove is invalid": lambda v: packets.unsubscribe(v, PACKET_ID, ["$bad/#/x"]),
    "subscribe with QoS 3": _subscribe(TOPIC, 3),
    "subscribe with reserved bits": _subscribe(TOPIC, 0xC0),
    "subscribe with id 0": _subscribe(TOPIC, packet_id=0),
    "subscribe without filters": lambda v: packets.subscribe(v, PACKET_ID, {}),
    "subscribe without its flag": lambda v: b"\x80" + _subscribe(TOPIC)(v)[1:],
    "unsubscribe without filters": lambda v: packets.unsubscribe(v, PACKET_ID, []),
    "second connect": lambda v: packets.connect("again", ("user", "password"), v),
    "connack": _fixed(packet(0x20, b"\0\0")),
    "suback": _fixed(packet(0x90, b"\0\1\0\0")),
    "type 0": _fixed(packet(0, b"")),
    "auth": _fixed(packet(0xF0, b"")),
    "length of five bytes": _fixed(b"\x30\xff\xff\xff\xff\x01"),
    "disconnect with flags": _fixed(packet(0xE1, b"")),
    "pubrel without its flag": _fixed(packet(0x60, b"\0\1")),
    "puback with id 0": _fixed(acknowledgement(packets.PUBACK, 0)),
    "unknown puback": _fixed(acknowledgement(packets.PUBACK, PACKET_ID)),
    "unknown pubrec": _fixed(acknowledgement(packets.PUBREC, PACKET_ID)),
    "unknown pubcomp": _fixed(acknowledgement(packets.PUBCOMP, PACKET_ID)),
}
IN_VERSION_5: dict[str, Callable[[int], bytes]] = {
    "alias 0": _with(topic_alias=0),
    "alias is too high": _with(topic_alias=65_535),
    "alias is unknown": _publish("", properties={"topic_alias": 1}),
    "property is repeated": _with(content_type=["a", "b"]),
    "property of another packet": _with(session_expiry=5),
    "property is unknown": _fixed(packet(0x30, text(TOPIC) + b"\2\x7f\0")),
    "payload format 2": _with(payload_format=2),
    "response topic with hash": _with(response_topic="#"),
    "publish with subscription id": _with(subscription_id=1),
    "subscription id 0": _subscribe(TOPIC, subscription_id=0),
    "retain handling 3": _subscribe(TOPIC, 0x30),
    "shared with no local": _subscribe("$share/group/$bad", 4),
    "expiry only at the end": lambda v: packets.disconnect(v, 0, {"session_expiry": 60}),
}
AFTER_CONNECT = IN_ALL_VERSIONS | IN_VERSION_5


def _changed(at: int, value: int) -> Any:
    """Return a function that replaces a byte of CONNECT, counted from its protocol name."""

    def change(data: bytes) -> bytes:
        index = data.index(b"MQTT") + at
        return data[:index] + bytes([value]) + data[index + 1 :]

    return change


_WILL = {"topic": TOPIC, "payload": "", "qos": 0}
CONNECTS: dict[str, tuple[dict[str, Any], Callable[[bytes], bytes]]] = {
    "unknown name": ({}, _changed(0, ord("X"))),
    "unknown level": ({}, _changed(4, 6)),
    "reserved flag": ({}, _changed(5, 0xC3)),
    "will flags without a will": ({}, _changed(5, 0xEA)),
    "will with QoS 3": ({"will": _WILL | {"qos": 3}}, bytes),
    "will with hash": ({"will": _WILL | {"topic": "$bad/#"}}, bytes),
    "will without a topic": ({"will": _WILL | {"topic": ""}}, bytes),
    "receive maximum 0": ({"properties": {"receive_maximum": 0}}, bytes),
    "packet size 0": ({"properties": {"maximum_packet_size": 0}}, bytes),
    "authentication method": ({"properties": {"authentication_method": "x"}}, bytes),
    "no connect": ({}, lambda _data: packet(0xC0, b"")),
}


def _some_packet(chance: Chance) -> dict[str, Any]:
    version = chance.choice((4, V5, V5))
    names = AFTER_CONNECT if version == V5 else IN_ALL_VERSIONS
    return {"version": version, "name": chance.choice([*names])}


@action(_some_packet, 3)
async def send_bad_packet(session: Session, version: int, name: str) -> None:
    if not session.peers["witness"].is_online:
        await connect(session, "witness", 4)
        data = packets.subscribe(4, 1, {f"{TOPIC}/#": 0})
        await session.peers["witness"].online.request(data, packets.SUBACK, 1)
    await connect(session, "bad", version, will=_WILL | {"payload": "will"})
    peer = session.peers["bad"]
    peer.online.send(AFTER_CONNECT[name](version))
    await session.settle()
    with suppress(Closed):
        await peer.online.leave(packets.disconnect(version))


@action(lambda chance: {"version": chance.choice((4, V5)), "name": chance.choice([*CONNECTS])})
async def send_bad_connect(session: Session, version: int, name: str) -> Observation:
    options, change = CONNECTS[name]
    connection = await session.open(Peer(), version)
    data = change(packets.connect("refused", session.login, version, **options))
    response = await connection.request(data, packets.CONNACK)
    await connection.leave(packets.disconnect(version))
    return response
