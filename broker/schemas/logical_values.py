"""Makes readable the values that Avro and Protobuf store as bytes, such as decimals.

Times and dates stay the numbers that are stored, so that a search can compare them.
"""

import re
from collections.abc import Mapping
from decimal import Decimal
from functools import cache
from typing import Any, Final
from uuid import UUID

from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

from broker.schemas.confluent.proto_parser import parse_proto

LOGICAL_TYPE: Final = "magnetar.logicalType"
"""The property under which a parsed Avro schema has its logical type."""
MAX_DECIMAL_BYTES: Final = 256
MAX_SCALE: Final = 1_000
CONFLUENT_DECIMAL: Final = "confluent.type.Decimal"
_FIELDS: Final = {
    CONFLUENT_DECIMAL: "bytes value = 1; uint32 precision = 2; int32 scale = 3;",
    "google.type.Date": "int32 year = 1; int32 month = 2; int32 day = 3;",
    "google.type.Decimal": "string value = 1;",
    "google.type.LatLng": "double latitude = 1; double longitude = 2;",
    "google.type.Money": "string currency_code = 1; int64 units = 2; int32 nanos = 3;",
    "google.type.TimeOfDay": "int32 hours=1; int32 minutes=2; int32 seconds=3; int32 nanos=4;",
}
"""The common ones of the types that Confluent's clients import without sending them."""
_ANNOTATED: Final = {
    "int": ("date", "time-millis"),
    "long": (
        *("time-micros", "timestamp-millis", "timestamp-micros", "timestamp-nanos"),
        *("local-timestamp-millis", "local-timestamp-micros", "local-timestamp-nanos"),
    ),
    "string": ("uuid",),
    "bytes": ("decimal", "big-decimal"),
    "fixed": ("decimal", "duration", "uuid"),
}
"""The logical types of Avro's specification, by the types that they may annotate."""


def avro_meaning(kind: str, properties: Mapping[str, object]) -> str:
    """Return a type's logical type with its unit, or "" if readers find none that is valid."""
    if (name := properties.get(LOGICAL_TYPE)) not in _ANNOTATED.get(kind, ()):
        return ""
    if name != "decimal":
        return str(name)
    scale, precision = properties.get("scale", 0), properties.get("precision")
    is_valid = type(scale) is int and type(precision) is int and 0 <= scale <= precision
    return f"decimal with scale {scale}" if is_valid else ""


def without_unit(meaning: str) -> str:
    """Remove from a result of `avro_meaning` the units that the SDK converts."""
    return meaning.partition(" ")[0].removesuffix("-millis").removesuffix("-micros")


def avro_value(logical_type: object, properties: Mapping[str, object], data: bytes) -> str | bytes:
    """Return a decimal or a UUID as text, and other bytes unchanged."""
    if logical_type == "decimal":
        return _decimal(data, properties.get("scale", 0))
    return str(UUID(bytes=data)) if logical_type == "uuid" and len(data) == 16 else data


def avro_bytes(properties: Mapping[str, Any], text: str) -> bytes | None:
    """Reverse `avro_value`, or return None for plain bytes. Raises ValueError or OverflowError."""
    if properties.get(LOGICAL_TYPE) == "uuid":
        return UUID(text).bytes
    if properties.get(LOGICAL_TYPE) != "decimal":
        return None
    scale, precision = properties.get("scale", 0), properties.get("precision")
    found = re.fullmatch(r"(-?[0-9]{1,500})(?:\.([0-9]{1,500}))?", text)
    if found is None or type(scale) is not int or type(precision) is not int:
        raise ValueError("invalid decimal")
    fraction = (found[2] or "").rstrip("0")
    if not len(fraction) <= scale <= MAX_SCALE:
        raise ValueError("the scale is too small")
    unscaled = int(found[1] + fraction.ljust(scale, "0"))
    size = properties.get("size", unscaled.bit_length() // 8 + 1)
    if len(str(abs(unscaled))) > precision or size > MAX_DECIMAL_BYTES:
        raise ValueError("too many digits")
    return unscaled.to_bytes(size, signed=True)


def protobuf_value(full_name: str, data: bytes) -> object:
    """Decode a message whose fields its schema lacks. Return `data` for an unknown type."""
    if full_name not in _FIELDS:
        return data
    message = _message_class(full_name).FromString(data)
    if full_name == CONFLUENT_DECIMAL:
        return _decimal(message.value, message.scale)
    return {one.name: getattr(message, one.name) for one in message.DESCRIPTOR.fields}


@cache
def _message_class(full_name: str) -> Any:
    file = parse_proto(f'syntax = "proto3"; message Value {{ {_FIELDS[full_name]} }}')
    file.name, pool = full_name, DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    return GetMessageClass(pool.FindMessageTypeByName("Value"))


def _decimal(unscaled: bytes, scale: object) -> str | bytes:
    """Return text, because readers of JSON round long numbers."""
    if type(scale) is not int or abs(scale) > MAX_SCALE or len(unscaled) > MAX_DECIMAL_BYTES:
        return unscaled
    return f"{Decimal(f'{int.from_bytes(unscaled, signed=True)}E{-scale}'):f}"
