"""An MQTT message in a batch. Its topic is the key, and its user properties are the properties."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final

from google.protobuf.message import DecodeError

from broker.features.mqtt.events_pb2 import Message
from broker.features.mqtt.publishing.reserved_topics import is_reserved
from magnetar.entry import Columns, EntryView, WireProtocol, encode_batch
from magnetar.entry.headers import TAG_PROPERTY
from magnetar.entry.layout import Flag
from magnetar.mqtt_filters import DEFAULT_TOPIC, is_topic

OVERHEAD_BYTES: Final = 96
PROPERTY_OVERHEAD_BYTES: Final = 8
MAX_QOS: Final = 2
_OPTIONAL_COLUMNS: Final = Flag.PROPERTIES | Flag.TAGS | Flag.EXPIRES
_ENVELOPE: Final = bytes([WireProtocol.MQTT])


@dataclass(slots=True)
class Stored:
    """A message from the log, with its payload and its expiry time."""

    message: Message
    expires_ms: int
    """0 means never."""
    size_bytes: int
    payload_bytes: int
    receivers: int = 0
    """How many sessions have yet to get it before it can leave the cache, or 0 if unknown."""


def stored_message(message: Message, expires_ms: int) -> Stored:
    return Stored(message, expires_ms, message.ByteSize(), len(message.payload))


def size_of(message: Message) -> int:
    """Return an upper bound of the size that a message adds to a batch."""
    size_bytes = message.ByteSize() + OVERHEAD_BYTES
    if texts := len(message.user_properties):  # the envelope may repeat them
        size_bytes += size_bytes - len(message.payload) + PROPERTY_OVERHEAD_BYTES * texts
    return size_bytes


def encode_messages(
    messages: Sequence[Message], producer_name: str, first_sequence_id: int, now_ms: int
) -> bytes:
    """Encode messages as one batch. The fields that only MQTT has go into the envelopes."""
    properties, envelopes = list[dict[str, str] | None](), []
    envelope = Message()
    for one in messages:
        envelope.qos, envelope.retain, envelope.is_will = one.qos, one.retain, one.is_will
        envelope.session, envelope.packet_id = one.session, one.packet_id
        envelope.properties = one.properties
        pairs = None
        if texts := one.user_properties:
            pairs = dict(zip(texts[::2], texts[1::2], strict=True))
            if 2 * len(pairs) < len(texts):  # a name is repeated
                envelope.user_properties.extend(texts)
        properties.append(pairs)
        envelopes.append(_ENVELOPE + envelope.SerializeToString())
        if texts:
            envelope.ClearField("user_properties")
    columns = Columns(
        expires_after_ms=[one.ttl_ms for one in messages],
        partition_keys=[one.topic for one in messages],
        properties=properties,
        envelopes=envelopes,
    ).without_defaults()
    payloads = [one.payload for one in messages]
    return encode_batch(
        producer_name, first_sequence_id, payloads, publish_time_ms=now_ms, columns=columns
    )


def heading_at(view: EntryView, index: int) -> Message:
    """Return a stored message of any protocol without its payload, for routing.

    A message of another protocol gets the highest QoS, so each subscription's own QoS applies.
    """
    envelope = view.envelope(index, WireProtocol.MQTT)
    try:
        message = Message(qos=MAX_QOS) if envelope is None else Message.FromString(envelope)
    except DecodeError:
        message = Message(qos=MAX_QOS)
    key = view.partition_key(index)
    if key is None or not is_topic(key) or (key[0] == "$" and is_reserved(key)):
        key, message.retain = DEFAULT_TOPIC, False
    message.topic = key
    return message


def with_content(message: Message, view: EntryView, index: int, append_time_ms: int) -> Stored:
    """Add the payload, properties and expiry to a message that `heading_at` has returned."""
    message.payload = view.payload(index)
    if not view.header.flags & _OPTIONAL_COLUMNS:
        message.ttl_ms = 0
        return stored_message(message, 0)
    if not message.user_properties:
        pairs = view.properties(index)
        if (tag := view.tag(index)) is not None:
            pairs[TAG_PROPERTY] = tag
        message.user_properties.extend(chain.from_iterable(pairs.items()))
    message.ttl_ms = ttl_ms = view.expires_after_ms(index)
    return stored_message(message, append_time_ms + ttl_ms if ttl_ms else 0)
