"""The variable-length integer that Kafka, MQTT and Confluent's prefix share."""

from __future__ import annotations


def varint(value: int) -> bytes:
    """Encode an unsigned integer in groups of seven bits, lowest first."""
    if value <= 0x7F:
        return b"%c" % value
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)
