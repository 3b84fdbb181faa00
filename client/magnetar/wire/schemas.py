"""Converts schemas to and from their protobuf messages."""

from magnetar.errors import InvalidArgument
from magnetar.schema_info import SchemaInfo, SchemaVersion
from magnetar.wire import broker_pb2 as pb


def schema_message(schema: SchemaInfo) -> pb.SchemaInfo:
    """Raises InvalidArgument if a field is not text."""
    try:
        properties = dict(schema.properties)
        return pb.SchemaInfo(type=schema.type, definition=schema.definition, properties=properties)
    except (AttributeError, TypeError, ValueError) as error:
        raise InvalidArgument(f"invalid schema: {error}; give a SchemaInfo of strings") from error


def schema_of(message: pb.SchemaInfo) -> SchemaInfo:
    return SchemaInfo(message.type, message.definition, dict(message.properties))


def version_message(one: SchemaVersion) -> pb.SchemaVersion:
    return pb.SchemaVersion(
        version=one.version,
        schema=schema_message(one.schema),
        created_ms=one.created_ms,
        deleted=one.deleted,
    )


def version_of(message: pb.SchemaVersion) -> SchemaVersion:
    schema = schema_of(message.schema)
    return SchemaVersion(message.version, schema, message.created_ms, message.deleted)
