"""The schema registry."""

from __future__ import annotations

from magnetar.admin.topics import full
from magnetar.admin.transport import Transport, invoke
from magnetar.argument_range import check_range
from magnetar.schema_info import SchemaInfo, SchemaVersion
from magnetar.wire import admin_pb2 as pb
from magnetar.wire.schemas import schema_message, version_of


class Schemas:
    """Reads and changes the schemas of topics, as `client.admin.schemas`.

    All partitions of a topic have the same schemas. The topic need not exist yet.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def get(self, topic: str, version: int | None = None) -> SchemaVersion:
        """Return one version of a topic's schema.

        Args:
            topic: The topic's name.
            version: The version's number, which may be a deleted one. None means the latest.

        Returns:
            The schema and its number.

        Raises:
            ResourceNotFound: The topic has no such version.
        """
        if version is not None:
            check_range("version", version, 0, (1 << 63) - 1)
        request = pb.GetSchemaRequest(topic=full(topic), version=version)
        reply = await invoke(self._transport, "GetSchema", request, pb.SchemaReply)
        return version_of(reply.schema)

    async def list(self, topic: str) -> tuple[SchemaVersion, ...]:
        """List the versions of a topic's schema.

        Args:
            topic: The topic's name.

        Returns:
            The versions that are not deleted, oldest first.
        """
        request = pb.TopicRequest(topic=full(topic))
        reply = await invoke(self._transport, "ListSchemas", request, pb.ListSchemasReply)
        return tuple(map(version_of, reply.versions))

    async def upload(self, topic: str, schema: SchemaInfo) -> SchemaVersion:
        """Add a version, unless the topic already has this schema.

        Args:
            topic: The topic's name.
            schema: The schema. `Schema.schema_info` returns that of a producer's schema.

        Returns:
            The new or existing version.

        Raises:
            IncompatibleSchema: The policy `schema_compatibility` forbids the change.
            InvalidArgument: The definition is invalid or too large, or the history is full.
        """
        request = pb.SchemaRequest(topic=full(topic), schema=schema_message(schema))
        reply = await invoke(self._transport, "UploadSchema", request, pb.SchemaReply)
        return version_of(reply.schema)

    async def check(self, topic: str, schema: SchemaInfo) -> None:
        """Check that a schema is compatible with a topic's, without changing anything.

        Args:
            topic: The topic's name.
            schema: The schema.

        Raises:
            IncompatibleSchema: The policy `schema_compatibility` forbids the change.
            InvalidArgument: The definition is invalid or too large.
        """
        request = pb.SchemaRequest(topic=full(topic), schema=schema_message(schema))
        await invoke(self._transport, "CheckSchema", request, pb.DoneReply)

    async def delete(self, topic: str, *, force: bool = False) -> None:
        """Delete all versions, so that the topic accepts any schema next.

        Args:
            topic: The topic's name.
            force: Also remove the definitions. Stored Avro messages can then not be decoded.

        Raises:
            ResourceNotFound: The topic has no schema.
        """
        request = pb.DeleteSchemaRequest(topic=full(topic), force=force)
        await invoke(self._transport, "DeleteSchema", request, pb.DoneReply)
