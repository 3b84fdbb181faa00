"""The schema registry."""

from collections.abc import Mapping

from magnetar.admin.codec import page_message, read
from magnetar.admin.pages import PageRequest
from magnetar.admin.schema_values import SchemaDiff, SubjectList
from magnetar.admin.topics import full
from magnetar.admin.transport import Transport, invoke
from magnetar.argument_range import check_range
from magnetar.schema_info import SchemaInfo, SchemaVersion
from magnetar.wire import admin_pb2 as pb
from magnetar.wire.schemas import schema_message, version_of


class Schemas:
    """Reads and changes the schemas of topics, as `client.admin.schemas`.

    All partitions of a topic have the same schemas. The topic need not exist yet. Uploading and
    deleting need an administrator of the tenant.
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

    async def subjects(
        self, *, tenant: str = "", namespace: str = "", page: PageRequest | None = None
    ) -> SubjectList:
        """List the topics' schemas and Confluent's subjects that the caller may read.

        Args:
            tenant: Only those of this tenant.
            namespace: Only those of this namespace, as tenant/namespace.
            page: The rows to return. It searches the namespace and the name, and sorts by `name`.

        Returns:
            One page of the list.
        """
        request = pb.ListSubjectsRequest(
            tenant=tenant, namespace=namespace, page=page_message(page or PageRequest())
        )
        reply = await invoke(self._transport, "ListSubjects", request, pb.SubjectsReply)
        return read(SubjectList, reply)

    async def diff(
        self,
        topic: str = "",
        old: int | None = None,
        new: int | None = None,
        *,
        subject: str = "",
        namespace: str = "public/default",
    ) -> SchemaDiff:
        """Compare two versions of a topic's schema, or of a subject.

        Args:
            topic: The topic's name. Its versions count from 0.
            old: The number of the old version. None means the one before `new`.
            new: The number of the new version. None means the latest.
            subject: A subject of Confluent's API, instead of `topic`. Its versions count from 1.
            namespace: The namespace of `subject`, as tenant/namespace.

        Returns:
            The fields and the lines that differ.

        Raises:
            ResourceNotFound: There is no such version.
        """
        for number in filter(None, (old, new)):
            check_range("version", number, 0, (1 << 63) - 1)
        request = pb.DiffSchemasRequest(
            topic=topic and full(topic),
            namespace=namespace,
            subject=subject,
            old_version=old,
            new_version=new,
        )
        reply = await invoke(self._transport, "DiffSchemas", request, pb.SchemaDiffReply)
        return read(SchemaDiff, reply)

    async def upload(
        self,
        topic: str,
        schema: SchemaInfo,
        *,
        message: str = "",
        imports: Mapping[str, str] | None = None,
    ) -> SchemaVersion:
        """Add a version, unless the topic already has this schema.

        Args:
            topic: The topic's name.
            schema: The schema. `Schema.schema_info` returns that of a producer's schema. The
                definition may also be the text of a .proto, .avsc or JSON Schema file, and the type
                may then be empty.
            message: The message type of a .proto file that the payloads have. By default, it is
                that of the latest version, or else the file's first.
            imports: The text of each file that a .proto file imports, by its name.

        Returns:
            The new or existing version.

        Raises:
            IncompatibleSchema: The policy `schema_compatibility` forbids the change.
            InvalidArgument: The definition is invalid or too large, or the history is full.
        """
        request = pb.SchemaRequest(
            topic=full(topic), schema=schema_message(schema), message=message, imports=imports
        )
        reply = await invoke(self._transport, "UploadSchema", request, pb.SchemaReply)
        return version_of(reply.schema)

    async def check(
        self,
        topic: str,
        schema: SchemaInfo,
        *,
        message: str = "",
        imports: Mapping[str, str] | None = None,
    ) -> None:
        """Check that a schema is compatible with a topic's, without changing anything.

        Args:
            topic: The topic's name.
            schema: The schema, as for `upload`.
            message: As for `upload`.
            imports: As for `upload`.

        Raises:
            IncompatibleSchema: The policy `schema_compatibility` forbids the change.
            InvalidArgument: The definition is invalid or too large.
        """
        request = pb.SchemaRequest(
            topic=full(topic), schema=schema_message(schema), message=message, imports=imports
        )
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
