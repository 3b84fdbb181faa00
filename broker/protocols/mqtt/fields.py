"""The data types and properties of MQTT's packets. Reading raises InvalidFrame or Refusal."""

from collections.abc import Collection, Mapping
from enum import IntEnum
from typing import Any, Final

from broker.api.refusal import Refusal
from broker.features.mqtt.reasons import ReasonCode
from magnetar.errors import InvalidFrame
from magnetar.mqtt_filters import is_valid_string
from magnetar.varint import varint

MAX_USER_PROPERTIES: Final = 1_000
MAX_STRING_BYTES: Final = 0xFFFF


class PropertyId(IntEnum):
    """The identifier of a property of MQTT 5."""

    PAYLOAD_FORMAT = 0x01
    MESSAGE_EXPIRY = 0x02
    CONTENT_TYPE = 0x03
    RESPONSE_TOPIC = 0x08
    CORRELATION_DATA = 0x09
    SUBSCRIPTION_ID = 0x0B
    SESSION_EXPIRY = 0x11
    ASSIGNED_CLIENT_ID = 0x12
    AUTHENTICATION_METHOD = 0x15
    AUTHENTICATION_DATA = 0x16
    REQUEST_PROBLEM_INFORMATION = 0x17
    WILL_DELAY = 0x18
    REQUEST_RESPONSE_INFORMATION = 0x19
    SERVER_REFERENCE = 0x1C
    REASON_STRING = 0x1F
    RECEIVE_MAXIMUM = 0x21
    TOPIC_ALIAS_MAXIMUM = 0x22
    TOPIC_ALIAS = 0x23
    USER = 0x26
    MAXIMUM_PACKET_SIZE = 0x27


_NUMBER_BYTES: Final = {
    PropertyId.PAYLOAD_FORMAT: 1,
    PropertyId.REQUEST_PROBLEM_INFORMATION: 1,
    PropertyId.REQUEST_RESPONSE_INFORMATION: 1,
    PropertyId.RECEIVE_MAXIMUM: 2,
    PropertyId.TOPIC_ALIAS_MAXIMUM: 2,
    PropertyId.TOPIC_ALIAS: 2,
    PropertyId.MESSAGE_EXPIRY: 4,
    PropertyId.SESSION_EXPIRY: 4,
    PropertyId.WILL_DELAY: 4,
    PropertyId.MAXIMUM_PACKET_SIZE: 4,
}
_BINARY: Final = (PropertyId.CORRELATION_DATA, PropertyId.AUTHENTICATION_DATA)
_NEVER_ZERO: Final = (
    PropertyId.RECEIVE_MAXIMUM,
    PropertyId.MAXIMUM_PACKET_SIZE,
    PropertyId.SUBSCRIPTION_ID,
)

Properties = dict[PropertyId, Any]
"""The value of `USER` is a list of names and values, alternating."""


def varint_at(data: bytes | bytearray, at: int) -> tuple[int, int] | None:
    """Return a variable byte integer and the position after it, or None if it is incomplete."""
    if at >= len(data):
        return None
    if data[at] < 0x80:
        return data[at], at + 1
    if at + 1 < len(data) and data[at + 1] < 0x80:
        return data[at] & 0x7F | data[at + 1] << 7, at + 2
    value = 0
    for size, byte in enumerate(data[at : at + 4]):
        value |= (byte & 0x7F) << 7 * size
        if byte < 0x80:
            return value, at + size + 1
    if at + 4 <= len(data):
        raise InvalidFrame("malformed packet: a length has more than four bytes")
    return None


def binary(value: bytes) -> bytes:
    """Encode bytes after their length in two bytes."""
    return len(value).to_bytes(2) + value


def encode_properties(properties: Mapping[PropertyId, Any]) -> bytes:
    """Encode properties without their total length."""
    return b"".join(encode_property(name, value) for name, value in properties.items())


def encode_property(name: PropertyId, value: Any) -> bytes:
    """Encode one property with its identifier, or all pairs of `USER`."""
    if name is PropertyId.USER:  # leaves out what another protocol allows, and MQTT does not
        texts = zip(value[::2], value[1::2], strict=False)
        pairs = ((x.encode(), y.encode()) for x, y in texts if is_valid_string(x + y))
        return b"".join(
            bytes([name]) + binary(x) + binary(y)
            for x, y in pairs
            if max(len(x), len(y)) <= MAX_STRING_BYTES
        )
    if name in _NUMBER_BYTES:
        data = int(value).to_bytes(_NUMBER_BYTES[name])
    elif name is PropertyId.SUBSCRIPTION_ID:
        data = varint(value)
    else:
        data = binary(value if name in _BINARY else value.encode())
    return bytes([name]) + data


class PacketReader:
    """Reads the fields of one packet."""

    __slots__ = ("_at", "_data")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def __bool__(self) -> bool:
        return self._at < len(self._data)

    def take(self, size: int) -> bytes:
        """Read exactly `size` bytes."""
        start, self._at = self._at, self._at + size
        if self._at > len(self._data):
            raise InvalidFrame("malformed packet: it ends within a field")
        return self._data[start : self._at]

    def rest(self) -> bytes:
        start, self._at = self._at, len(self._data)
        return self._data[start:]

    def number(self, size: int) -> int:
        """Read an unsigned big-endian integer of `size` bytes."""
        return int.from_bytes(self.take(size))

    def varint(self) -> int:
        if (found := varint_at(self._data, self._at)) is None:
            raise InvalidFrame("malformed packet: it ends within a length")
        value, self._at = found
        return value

    def binary(self) -> bytes:
        """Read bytes that follow their length in two bytes."""
        return self.take(int.from_bytes(self.take(2)))

    def text(self) -> str:
        """Read a string, which must be UTF-8 without control characters."""
        try:
            text = self.binary().decode()
        except UnicodeDecodeError:
            raise InvalidFrame("malformed packet: a string is not UTF-8") from None
        if not is_valid_string(text):
            raise InvalidFrame("malformed packet: a string has a control character")
        return text

    def packet_id(self) -> int:
        """Read a packet id, which must not be 0."""
        if not (found := int.from_bytes(self.take(2))):
            raise Refusal(ReasonCode.PROTOCOL_ERROR, "invalid packet id 0; use 1 to 65,535")
        return found

    def properties(self, allowed: Collection[PropertyId]) -> Properties:
        """Read the properties. User properties are allowed in every packet."""
        data, found = PacketReader(self.take(self.varint())), Properties()
        while data:
            if (number := data.number(1)) == PropertyId.USER:
                (texts := found.setdefault(PropertyId.USER, [])).extend((data.text(), data.text()))
                if len(texts) > 2 * MAX_USER_PROPERTIES:
                    raise Refusal(
                        ReasonCode.QUOTA_EXCEEDED,
                        f"too many user properties; the limit is {MAX_USER_PROPERTIES:,}",
                    )
            elif number not in allowed or number in found:
                raise Refusal(
                    ReasonCode.PROTOCOL_ERROR, f"property {number} is unexpected or repeated"
                )
            else:
                found[PropertyId(number)] = data._value_of(PropertyId(number))
        return found

    def _value_of(self, name: PropertyId) -> object:
        if name in _NUMBER_BYTES or name is PropertyId.SUBSCRIPTION_ID:
            value = self.number(_NUMBER_BYTES[name]) if name in _NUMBER_BYTES else self.varint()
            if (not value and name in _NEVER_ZERO) or (value > 1 and _NUMBER_BYTES.get(name) == 1):
                raise Refusal(ReasonCode.PROTOCOL_ERROR, f"invalid value {value} of {name.name}")
            return value
        return self.binary() if name in _BINARY else self.text()
