"""The variable-length integer that Kafka, protobuf, MQTT and Confluent's prefix share."""

import struct
from typing import Final

_pack_two: Final = struct.Struct("2B").pack
_pack_three: Final = struct.Struct("3B").pack


def varint(value: int) -> bytes:
    """Encode an unsigned integer in groups of seven bits, lowest first."""
    if value <= 0x7F:
        return b"%c" % value
    if value <= 0x3FFF:
        return _pack_two(value & 0x7F | 0x80, value >> 7)
    if value <= 0x1F_FFFF:
        return _pack_three(value & 0x7F | 0x80, value >> 7 & 0x7F | 0x80, value >> 14)
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)
