"""The gRPC handlers for the schema registry."""

from __future__ import annotations

from broker.api.requests import NotPermitted
from broker.schemas.confluent.registration import register_for_sdk
from broker.schemas.confluent.subjects import Subjects
from broker.schemas.files import SchemaFile
from broker.service.administration.requests import AdministrationApi
from broker.service.administration.schemas.operations import Named
from magnetar.admin.codec import fill, page_of
from magnetar.errors import ResourceNotFound
from magnetar.schema_info import SchemaInfo
from magnetar.topic import TopicName
from magnetar.wire import admin_pb2 as pb
from magnetar.wire.schemas import schema_message, schema_of, version_message
from metadata.schemas import subject_of


class SchemaCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._schemas = administration.schemas
        self._subjects = administration.subjects
        self._lists = administration.schema_lists

    async def _schema_in(self, request: pb.SchemaRequest) -> SchemaInfo:
        file = SchemaFile(schema_of(request.schema), request.message, dict(request.imports))
        return await self._lists.schema_in(TopicName.parse(request.topic), file)

    async def ListSubjects(self, request: pb.ListSubjectsRequest, reply: pb.SubjectsReply) -> None:
        fill(
            reply, await self._lists.list(request.tenant, request.namespace, page_of(request.page))
        )

    async def DiffSchemas(self, request: pb.DiffSchemasRequest, reply: pb.SchemaDiffReply) -> None:
        named = Named.of(request.topic, request.namespace, request.subject)
        old = request.old_version if request.HasField("old_version") else None
        new = request.new_version if request.HasField("new_version") else None
        fill(reply, await (await self._lists.versions(named)).diff(old, new))

    async def GetSchema(self, request: pb.GetSchemaRequest, reply: pb.SchemaReply) -> None:
        version = request.version if request.HasField("version") else None
        found = await self._schemas.get(TopicName.parse(request.topic), version)
        reply.schema.CopyFrom(version_message(found))

    async def ListSchemas(self, request: pb.TopicRequest, reply: pb.ListSchemasReply) -> None:
        history = await self._schemas.history(TopicName.parse(request.topic))
        reply.versions.extend(map(version_message, history.current))

    async def UploadSchema(self, request: pb.SchemaRequest, reply: pb.SchemaReply) -> None:
        name = TopicName.parse(request.topic)
        found = await self._schemas.register(name, await self._schema_in(request))
        reply.schema.CopyFrom(version_message(found))

    async def CheckSchema(self, request: pb.SchemaRequest, _: pb.DoneReply) -> None:
        await self._schemas.check(TopicName.parse(request.topic), await self._schema_in(request))

    async def DeleteSchema(self, request: pb.DeleteSchemaRequest, _: pb.DoneReply) -> None:
        await self._schemas.delete(TopicName.parse(request.topic), force=request.force)

    async def GetSchemaById(self, request: pb.GetSchemaByIdRequest, reply: pb.SchemaReply) -> None:
        topic = TopicName.parse(request.topic)
        subjects = Subjects(self._subjects, topic.tenant, topic.namespace)
        try:
            found = await subjects.by_id(request.schema_id, subject_of(topic))
        except NotPermitted as error:  # one message must not end its consumer
            raise ResourceNotFound(str(error)) from None
        reply.schema.schema.CopyFrom(schema_message(found.schema))

    async def RegisterSchemaId(
        self, request: pb.RegisterSchemaIdRequest, reply: pb.SchemaIdReply
    ) -> None:
        topic = TopicName.parse(request.topic)
        subjects = Subjects(self._subjects, topic.tenant, topic.namespace)
        reply.schema_id = await register_for_sdk(
            subjects, subject_of(topic), schema_of(request.schema), request.only_check
        )
