"""Encodes values behind Confluent's prefix, with an id from the namespace's registry."""

from typing import Any, override

from magnetar.confluent_prefix import id_prefix, message_position
from magnetar.errors import InvalidArgument
from magnetar.links.connection import Connections
from magnetar.schema import AlreadyEncoded, AvroSchema, JsonSchema, ProtobufNativeSchema, Schema
from magnetar.topic import TopicName
from magnetar.wire.schemas import schema_message


class PrefixedSchema[Value](Schema[Value]):
    """One producer's schema. Its batches have no schema version, which would mean no prefix."""

    _prefix: bytes

    def __init__(self, schema: Schema[Value] | None) -> None:
        if not isinstance(schema, AvroSchema | JsonSchema | ProtobufNativeSchema):
            raise InvalidArgument(
                "confluent_prefix needs an AvroSchema, a JsonSchema or a ProtobufNativeSchema, not"
                f" {type(schema).__name__}; give one as schema"
            )
        self._schema = schema
        info = schema.as_json_schema() if isinstance(schema, JsonSchema) else schema.schema_info()
        assert info is not None
        self._registered = schema_message(info)

    @override
    def encode(self, obj: Value) -> bytes:
        return self._prefix + self._schema.encode(obj)

    @override
    def decode(self, data: bytes) -> Value:
        raise TypeError("this schema is only for a producer")

    async def register(
        self, connections: Connections, topic: TopicName, only_check: bool = False
    ) -> None:
        """Get the schema's id from the namespace's registry. Call this before `encode`."""
        from magnetar.admin.any_broker import AnyBroker
        from magnetar.admin.transport import invoke
        from magnetar.wire import admin_pb2 as pb

        request = pb.RegisterSchemaIdRequest(
            topic=topic.full, schema=self._registered, only_check=only_check
        )
        transport = AnyBroker(connections, f"{topic.tenant}/{topic.namespace}")
        reply = await invoke(transport, "RegisterSchemaId", request, pb.SchemaIdReply)
        self._prefix = id_prefix(reply.schema_id)
        if isinstance(self._schema, ProtobufNativeSchema):
            self._prefix += message_position(self._schema._type.DESCRIPTOR)


def prefixed_in(schema: Schema | None) -> PrefixedSchema[Any] | None:
    inner = schema._schema if isinstance(schema, AlreadyEncoded) else schema
    return inner if isinstance(inner, PrefixedSchema) else None
