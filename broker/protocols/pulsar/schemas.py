"""Translates Pulsar's schemas and their commands for the registry."""

import json
from typing import Any, Final

from broker.access.rules import PRODUCE, Resource
from broker.protocols.pulsar import commands_pb2 as pb
from broker.protocols.pulsar.client import PulsarClient
from broker.protocols.pulsar.frames import text
from broker.protocols.pulsar.login import ConnectionLogin
from broker.schemas.definitions import PARTS, PRIMITIVE_TYPES
from magnetar.errors import InvalidArgument, NotSupported
from magnetar.schema_info import SchemaInfo
from magnetar.topic import TopicName

_TYPES: Final = {
    1: "STRING",
    2: "JSON",
    3: "PROTOBUF",
    4: "AVRO",
    5: "BOOLEAN",
    6: "INT8",
    7: "INT16",
    8: "INT32",
    9: "INT64",
    10: "FLOAT",
    11: "DOUBLE",
    12: "DATE",
    13: "TIME",
    14: "TIMESTAMP",
    15: "KEY_VALUE",
    16: "INSTANT",
    17: "LOCAL_DATE",
    18: "LOCAL_TIME",
    19: "LOCAL_DATE_TIME",
    20: "PROTOBUF_NATIVE",
}
_NUMBERS: Final = {name: number for number, name in _TYPES.items()}
_AUTO_CONSUME: Final = 21
VERSION_BYTES: Final = 8


def schema_of(message: pb.Schema) -> SchemaInfo | None:
    """Convert Pulsar's schema. Return None for plain bytes, and for a consumer of any schema."""
    if message.type <= 0 or message.type == _AUTO_CONSUME:
        return None
    if (kind := _TYPES.get(message.type)) is None:
        raise NotSupported(f"schema type {message.type} is not supported")
    properties = {text(one.key): text(one.value) for one in message.properties}
    try:
        definition = _joined(message.data) if kind == "KEY_VALUE" else message.data.decode()
    except (ValueError, RecursionError) as error:
        raise InvalidArgument(f"invalid {kind} schema definition: {error}") from None
    return SchemaInfo(kind, definition, properties)


def version_bytes(version: int | None) -> bytes:
    """Encode a schema version for Pulsar's clients. None gives empty bytes."""
    return b"" if version is None else version.to_bytes(VERSION_BYTES, "big")


def _joined(data: bytes) -> str:
    """Convert the two definitions of a KEY_VALUE schema, each after its size, to a JSON object."""
    parts, at = {}, 0
    for name in PARTS:
        size = max(int.from_bytes(data[at : at + 4], "big", signed=True), 0)
        start, at = at + 4, at + 4 + size
        if at > len(data):
            raise ValueError(f"the definition of the {name} is truncated")
        parts[name] = json.loads(data[start:at]) if size else ""
    return json.dumps(parts)


def _schema_fields(schema: SchemaInfo, topic: str) -> dict[str, Any]:
    """Return the fields of a `Schema`. A type that Pulsar lacks is described as bytes."""
    data = schema.definition.encode()
    if schema.type == "KEY_VALUE":
        document, data = json.loads(data), b""
        for name in PARTS:
            kind = schema.properties.get(f"{name}.schema.type", "BYTES").upper()
            part = b"" if kind in PRIMITIVE_TYPES else json.dumps(document[name]).encode()
            data += len(part).to_bytes(4, "big") + part
    return {
        "name": TopicName.parse(topic).base.full.rpartition("/")[2],
        "type": _NUMBERS.get(schema.type, 0),
        "data": data,
        "properties": [{"key": key, "value": value} for key, value in schema.properties.items()],
    }


class Schemas:
    """Handles the commands that get and register schemas."""

    def __init__(self, client: PulsarClient, login: ConnectionLogin) -> None:
        self._client = client
        self._login = login

    async def consumer_opened(self, topic: str, schema: SchemaInfo | None) -> None:
        """Register a consumer's schema if the topic has none, and the client may also produce."""
        broker, principal, name = self._client.broker, self._login.principal, TopicName.parse(topic)
        if (
            schema is not None
            and (await broker.resolver.resolve(name)).schema_auto_update
            and await broker.access.allows(principal, PRODUCE, Resource.of(name))
            and not (await broker.schemas.history(name)).current
        ):
            await broker.register_schema(principal, topic, schema)

    def get(self, request: pb.GetSchema) -> None:
        """Respond with a version of a topic's schema, by default the latest."""
        self._client.request(request.request_id, self._get(request), "schema_result")

    async def _get(self, request: pb.GetSchema) -> None:
        topic, given = text(request.topic), request.schema_version
        if request.HasField("schema_version") and not given:
            # The Go client writes an empty version for its bytes schema, and asks for it.
            bytes_schema = {"name": "", "type": 0, "data": b""}
            self._client.send("schema_result", request_id=request.request_id, schema=bytes_schema)
            return
        if len(given) not in (0, VERSION_BYTES):
            raise InvalidArgument(
                f"invalid schema version: expected {VERSION_BYTES} bytes, got {len(given)}"
            )
        version = int.from_bytes(given, "big", signed=True) if given else -1
        found = await self._client.broker.get_schema(
            self._login.principal, topic, None if version == -1 else version
        )
        self._client.send(
            "schema_result",
            request_id=request.request_id,
            schema=_schema_fields(found.schema, topic),
            schema_version=version_bytes(found.version),
        )

    def register(self, request: pb.RegisterSchema) -> None:
        """Respond with the version of a schema, registering it if it is new."""
        self._client.request(request.request_id, self._register(request), "schema_registered")

    async def _register(self, request: pb.RegisterSchema) -> None:
        version = await self._client.broker.register_schema(
            self._login.principal, text(request.topic), schema_of(request.schema)
        )
        self._client.send(
            "schema_registered",
            request_id=request.request_id,
            schema_version=version_bytes(version),
        )
