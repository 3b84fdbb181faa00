"""Schemas as the registry stores them."""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from magnetar.errors import InvalidArgument

__all__ = ["SchemaInfo", "SchemaVersion"]

BINARY_TYPES = ("AVRO", "PROTOBUF_NATIVE")
PROTO_TEXT = "magnetar.proto_text"
"""The property with the text of the .proto file from which a schema was uploaded."""


@dataclass(frozen=True, slots=True)
class SchemaInfo:
    """The description of a schema.

    Attributes:
        type: `AVRO`, `JSON`, `JSON_SCHEMA`, `PROTOBUF`, `PROTOBUF_NATIVE`, `KEY_VALUE`, or one of
            Pulsar's primitive types, such as `STRING` or `INT64`.
        definition: A JSON document, or empty for a primitive type. As in Pulsar, the types `JSON`
            and `PROTOBUF` are defined by an Avro schema.
        properties: Free-form properties. A `KEY_VALUE` schema has the types of its two parts here.
    """

    type: str
    definition: str = ""
    properties: Mapping[str, str] = field(default_factory=dict, hash=False)


@dataclass(frozen=True, slots=True)
class SchemaVersion:
    """One version in the schema history of a topic.

    Attributes:
        version: The number that messages refer to.
        schema: The schema.
        created_ms: The time of the registration, in milliseconds since the epoch.
        deleted: Whether the version is only kept to decode stored messages.
    """

    version: int
    schema: SchemaInfo
    created_ms: int = 0
    deleted: bool = False


def is_binary(versions: Sequence[SchemaVersion]) -> bool:
    """Return whether a topic has schemas, and none of them describes text.

    :meta private:
    """
    return bool(versions) and all(one.schema.type in BINARY_TYPES for one in versions)


def refuse_json(topic: str, payloads: Iterable[bytes]) -> None:
    """Raise InvalidArgument for a JSON object, which the topic's binary schema would misread.

    :meta private:
    """
    for payload in payloads:
        if not payload.startswith(b"{"):
            continue
        try:
            json.loads(payload)
        except ValueError, RecursionError:
            continue
        raise InvalidArgument(
            f"the payload is JSON, but the schema of {topic} has a binary encoding, so its"
            " consumers could not decode it; send the encoded bytes, or use the console or the SDK"
        )
