"""The gRPC handlers for the schema registry."""

from broker.api.requests import NotPermitted
from broker.protocols.rpc.administration.serves import serves
from broker.schemas.files import SchemaFile
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from broker.service.administration.schemas.operations import Named
from magnetar.admin.codec import fill, page_of
from magnetar.errors import ResourceNotFound
from magnetar.schema_info import SchemaInfo
from magnetar.topic import TopicName
from magnetar.wire import admin_pb2 as pb
from magnetar.wire.schemas import schema_message, schema_of, version_message


class SchemaCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._schemas = administration.schemas
        self._subjects = administration.subjects

    async def _schema_in(self, request: pb.SchemaRequest) -> SchemaInfo:
        file = SchemaFile(schema_of(request.schema), request.message, dict(request.imports))
        return await self._schemas.schema_in(TopicName.parse(request.topic), file)

    @serves(ops.Schemas.list)
    async def ListSubjects(self, request: pb.ListSubjectsRequest, reply: pb.SubjectsReply) -> None:
        fill(
            reply,
            await self._schemas.list(request.tenant, request.namespace, page_of(request.page)),
        )

    @serves(ops.Schemas.versions)
    async def DiffSchemas(self, request: pb.DiffSchemasRequest, reply: pb.SchemaDiffReply) -> None:
        named = Named.of(request.topic, request.namespace, request.subject)
        old = request.old_version if request.HasField("old_version") else None
        new = request.new_version if request.HasField("new_version") else None
        fill(reply, await (await self._schemas.versions(named)).diff(old, new))

    @serves(ops.Schemas.get)
    async def GetSchema(self, request: pb.GetSchemaRequest, reply: pb.SchemaReply) -> None:
        version = request.version if request.HasField("version") else None
        found = await self._schemas.get(TopicName.parse(request.topic), version)
        reply.schema.CopyFrom(version_message(found))

    @serves(ops.Schemas.history)
    async def ListSchemas(self, request: pb.TopicRequest, reply: pb.ListSchemasReply) -> None:
        history = await self._schemas.history(TopicName.parse(request.topic))
        reply.versions.extend(map(version_message, history.current))

    @serves(ops.Schemas.upload)
    async def UploadSchema(self, request: pb.SchemaRequest, reply: pb.SchemaReply) -> None:
        name = TopicName.parse(request.topic)
        found = await self._schemas.upload(name, await self._schema_in(request))
        reply.schema.CopyFrom(version_message(found))

    @serves(ops.Schemas.check)
    async def CheckSchema(self, request: pb.SchemaRequest, _: pb.DoneReply) -> None:
        await self._schemas.check(TopicName.parse(request.topic), await self._schema_in(request))

    @serves(ops.Schemas.delete)
    async def DeleteSchema(self, request: pb.DeleteSchemaRequest, _: pb.DoneReply) -> None:
        await self._schemas.delete(TopicName.parse(request.topic), force=request.force)

    @serves(ops.SchemaSubjects.by_id)
    async def GetSchemaById(self, request: pb.GetSchemaByIdRequest, reply: pb.SchemaReply) -> None:
        try:
            found = await self._subjects.by_id(TopicName.parse(request.topic), request.schema_id)
        except NotPermitted as error:  # one message must not end its consumer
            raise ResourceNotFound(str(error)) from None
        reply.schema.schema.CopyFrom(schema_message(found.schema))

    @serves(ops.SchemaSubjects.register_id)
    async def RegisterSchemaId(
        self, request: pb.RegisterSchemaIdRequest, reply: pb.SchemaIdReply
    ) -> None:
        reply.schema_id = await self._subjects.register_id(
            TopicName.parse(request.topic), schema_of(request.schema), only_check=request.only_check
        )
