"""Turns MQTT messages into those of an exchange, and back, as RabbitMQ's MQTT plug-in does."""

from contextlib import suppress
from decimal import Decimal
from itertools import accumulate
from typing import Final

from broker.features.mqtt.events_pb2 import Message as MqttMessage
from broker.features.mqtt.publishing.reserved_topics import is_reserved
from broker.features.queues.routing.message import (
    MAX_TTL_MS,
    BasicProperty,
    Fields,
    Message,
    join_properties,
    parse_properties,
)
from broker.features.queues.routing.table import MAX_SHORT_STRING_BYTES, Table, encode_table
from magnetar.mqtt_filters import JOINED_EXCHANGE, is_topic, is_valid_string

REPLY_TOPIC_HEADER: Final = "x-reply-to-topic"
CORRELATION_HEADER: Final = "x-correlation-id"
WHOLE_TOPIC_HEADER: Final = "x-mqtt-topic"
MAX_VALUE_BYTES: Final = 0xFFFF
MAX_HEADERS_BYTES: Final = 120 << 10
"""The headers must fit into one frame, or a consumer's client would close its connection."""

_PAYLOAD_FORMAT: Final = 0x01
_CONTENT_TYPE: Final = 0x03
_RESPONSE_TOPIC: Final = 0x08
_CORRELATION_DATA: Final = 0x09
"""The identifiers of the properties that an MQTT message keeps encoded."""


def routing_key_of(topic: str) -> str:
    return topic.replace("/", ".")


def topic_of(routing_key: str) -> str:
    """Return the MQTT topic of a routing key, or "" if no client could publish to that."""
    topic = routing_key.replace(".", "/")
    return topic if is_topic(topic) and not is_reserved(topic) else ""


def to_exchange(message: MqttMessage, append_time_ms: int, ttl_ms: int) -> Message:
    """Convert an MQTT message that has `ttl_ms` left, or 0 if it does not expire.

    A routing key that is too long is cut, and a header has the whole topic.
    """
    known, texts = _decode_properties(message.properties), message.user_properties
    pairs = [*zip(texts[::2], texts[1::2], strict=True)]
    headers: Table = {name: text for name, text in reversed(pairs) if _is_short(name.encode())}
    headers.pop(WHOLE_TOPIC_HEADER, None)  # or a client could name a topic that it may not use
    fields: Fields = {BasicProperty.DELIVERY_MODE: b"\2" if message.qos else b"\1"}
    content_type = known.get(_CONTENT_TYPE)
    if content_type is not None and content_type.isascii() and _is_short(content_type):
        fields[BasicProperty.CONTENT_TYPE] = content_type
    if (correlation := known.get(_CORRELATION_DATA)) is not None:
        if _is_short(correlation) and _is_text(correlation):
            fields[BasicProperty.CORRELATION_ID] = correlation
        else:
            headers[CORRELATION_HEADER] = correlation
    if (response_topic := known.get(_RESPONSE_TOPIC)) is not None:
        headers[REPLY_TOPIC_HEADER] = routing_key_of(response_topic.decode(errors="replace"))
    if ttl_ms:
        fields[BasicProperty.EXPIRATION] = b"%d" % min(-(-ttl_ms // 1000) * 1000, MAX_TTL_MS)
        fields[BasicProperty.TIMESTAMP] = (append_time_ms // 1000).to_bytes(8)
    if not _is_short(key := routing_key_of(message.topic).encode()):
        key, headers[WHOLE_TOPIC_HEADER] = key[:MAX_SHORT_STRING_BYTES], message.topic
    if headers:
        fields[BasicProperty.HEADERS] = _encode_headers(headers)
    properties = parse_properties(join_properties(fields))
    return Message(JOINED_EXCHANGE, key.decode(errors="ignore"), properties, message.payload)


def to_mqtt(message: Message, topic: str) -> MqttMessage:
    """Convert a message of the exchange. It gets QoS 1, so that offline sessions keep it."""
    fields, headers = message.properties.fields, dict(message.properties.headers)
    known: dict[int, bytes] = {}
    if (content_type := fields.get(BasicProperty.CONTENT_TYPE)) and _is_text(content_type):
        known[_CONTENT_TYPE] = content_type
    reply_key = headers.pop(REPLY_TOPIC_HEADER, None)
    if isinstance(reply_key, str) and (response_topic := topic_of(reply_key)):
        known[_RESPONSE_TOPIC] = response_topic.encode()
    correlation = headers.pop(CORRELATION_HEADER, fields.get(BasicProperty.CORRELATION_ID))
    correlation = correlation.encode() if isinstance(correlation, str) else correlation
    if isinstance(correlation, bytes) and len(correlation) <= MAX_VALUE_BYTES:
        known[_CORRELATION_DATA] = correlation
    converted = MqttMessage(
        topic=topic,
        payload=message.body,
        qos=1,
        ttl_ms=message.properties.ttl_ms,
        properties=b"".join(bytes([x]) + len(y).to_bytes(2) + y for x, y in known.items()),
    )
    texts = message.properties.texts
    for name, value in headers.items():
        if name in texts and isinstance(value, str | int | float | Decimal):
            converted.user_properties.extend((name, texts[name]))
    return converted


def _encode_headers(headers: Table) -> bytes:
    """Leave out the largest headers, if all together exceed `MAX_HEADERS_BYTES`."""
    if len(encoded := encode_table(headers)) <= MAX_HEADERS_BYTES:
        return encoded
    parts = sorted((encode_table({name: value}) for name, value in headers.items()), key=len)
    totals = zip(parts, accumulate(map(len, parts)), strict=True)
    return b"".join(part for part, total_bytes in totals if total_bytes <= MAX_HEADERS_BYTES)


def _decode_properties(data: bytes) -> dict[int, bytes]:
    found, at = {}, 0
    while at < len(data):
        if data[at] == _PAYLOAD_FORMAT:
            at += 2
        else:
            end = at + 3 + int.from_bytes(data[at + 1 : at + 3])
            found[data[at]], at = data[at + 3 : end], end
    return found


def _is_short(data: bytes) -> bool:
    return len(data) <= MAX_SHORT_STRING_BYTES


def _is_text(data: bytes) -> bool:
    with suppress(UnicodeDecodeError):
        return is_valid_string(data.decode())
    return False
