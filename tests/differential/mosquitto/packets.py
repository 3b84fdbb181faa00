"""Encodes a client's packets. The table of properties is independent of the broker's."""

from typing import Any

from broker.protocols.mqtt.fields import PacketReader, binary
from magnetar.varint import varint
from tests.broker.protocols.mqtt.raw import packet

CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP = range(2, 8)
SUBACK, UNSUBACK, PINGRESP, DISCONNECT = 9, 11, 13, 14
V5, BRIDGE = 5, 0x80

PROPERTIES: dict[str, tuple[int, int | str]] = {
    "payload_format": (0x01, 1),
    "message_expiry": (0x02, 4),
    "content_type": (0x03, "text"),
    "response_topic": (0x08, "text"),
    "correlation_data": (0x09, "text"),
    "subscription_id": (0x0B, "varint"),
    "session_expiry": (0x11, 4),
    "assigned_client_id": (0x12, "text"),
    "server_keep_alive": (0x13, 2),
    "authentication_method": (0x15, "text"),
    "request_problem_information": (0x17, 1),
    "will_delay": (0x18, 4),
    "request_response_information": (0x19, 1),
    "response_information": (0x1A, "text"),
    "server_reference": (0x1C, "text"),
    "reason_string": (0x1F, "text"),
    "receive_maximum": (0x21, 2),
    "topic_alias_maximum": (0x22, 2),
    "topic_alias": (0x23, 2),
    "maximum_qos": (0x24, 1),
    "retain_available": (0x25, 1),
    "user": (0x26, "pair"),
    "maximum_packet_size": (0x27, 4),
    "wildcards_available": (0x28, 1),
    "subscription_ids_available": (0x29, 1),
    "shared_subscriptions_available": (0x2A, 1),
}
"""The identifier of each property, and its type or its size in bytes."""
_BY_NUMBER = {number: (name, kind) for name, (number, kind) in PROPERTIES.items()}


def text(value: str) -> bytes:
    return binary(value.encode())


def encode_properties(version: int, values: dict[str, Any] | None = None) -> bytes:
    """Encode properties with their length. A list as a value repeats its property."""
    data = b""
    for name, value in (values or {}).items():
        number, kind = PROPERTIES[name]
        for one in value if isinstance(value, list) else [value]:
            data += bytes([number])
            if isinstance(kind, int):
                data += one.to_bytes(kind)
            elif kind == "varint":
                data += varint(one)
            else:
                data += b"".join(map(text, one.split("="))) if kind == "pair" else text(one)
    return varint(len(data)) + data if version == V5 else b""


def read_properties(data: PacketReader) -> dict[str, Any]:
    """Return properties by name. User properties and subscription ids are lists."""
    own, found = PacketReader(data.take(data.varint())), dict[str, Any]()
    while own:
        name, kind = _BY_NUMBER[own.number(1)]
        if kind == "pair":
            found.setdefault(name, []).append(f"{own.text()}={own.text()}")
        elif kind == "varint":
            found[name] = sorted([*found.get(name, ()), own.varint()])
        else:
            assert name not in found, f"the server has repeated the property {name}"
            found[name] = own.number(kind) if isinstance(kind, int) else own.text()
    return found


def connect(
    client_id: str,
    login: tuple[str, str],
    level: int = V5,
    clean: bool = True,
    keep_alive_s: int = 0,
    will: dict[str, Any] | None = None,
    properties: dict[str, Any] | None = None,
) -> bytes:
    """Encode CONNECT. `level` is the version, with the bit `BRIDGE` for a bridge."""
    version, flags, tail = level & ~BRIDGE, clean << 1 | 0xC0, text(client_id)
    if will:
        flags |= 4 | will["qos"] << 3 | will.get("retain", False) << 5
        tail += encode_properties(version, will.get("properties"))
        tail += text(will["topic"]) + text(will["payload"])
    head = text("MQIsdp" if version == 3 else "MQTT") + bytes([level, flags])
    head += keep_alive_s.to_bytes(2) + encode_properties(version, properties)
    return packet(0x10, head + tail + b"".join(map(text, login)))


def publish(
    version: int,
    packet_id: int,
    topic: str,
    payload: str,
    qos: int,
    retain: bool = False,
    properties: dict[str, Any] | None = None,
    duplicate: bool = False,
) -> bytes:
    head = text(topic) + (packet_id.to_bytes(2) if qos else b"")
    body = head + encode_properties(version, properties) + payload.encode()
    return packet(PUBLISH << 4 | duplicate << 3 | qos << 1 | retain, body)


def acknowledgement(kind: int, packet_id: int, reason: int = 0) -> bytes:
    body = packet_id.to_bytes(2) + (bytes([reason]) if reason else b"")
    return packet(kind << 4 | 2 * (kind == PUBREL), body)


def subscribe(
    version: int, packet_id: int, filters: dict[str, int], properties: dict[str, Any] | None = None
) -> bytes:
    """Encode SUBSCRIBE from the byte of options of each filter."""
    body = b"".join(text(name) + bytes([options]) for name, options in filters.items())
    return packet(0x82, packet_id.to_bytes(2) + encode_properties(version, properties) + body)


def unsubscribe(version: int, packet_id: int, filters: list[str]) -> bytes:
    head = packet_id.to_bytes(2) + encode_properties(version)
    return packet(0xA2, head + b"".join(map(text, filters)))


def disconnect(version: int, reason: int = 0, properties: dict[str, Any] | None = None) -> bytes:
    has_body = version == V5 and (reason or properties)
    return packet(0xE0, bytes([reason]) + encode_properties(V5, properties) if has_body else b"")
