"""The gRPC handlers behind `magnetar export` and `magnetar apply`."""

import json

from broker.access.rules import Resource, namespace_resource
from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.definitions.importer import off_loop
from broker.service.administration.operations import AdministrationApi
from magnetar.admin.resource_document import Document, Remark, well_formed
from magnetar.errors import InvalidArgument
from magnetar.topic import check_name
from magnetar.wire import admin_pb2 as pb


class ResourceCalls:
    """Handles ExportResources and PlanResources."""

    def __init__(self, administration: AdministrationApi) -> None:
        self._resources = administration.resources

    @serves(ops.Resources.export)
    async def ExportResources(
        self, request: pb.ExportResourcesRequest, reply: pb.ResourcesReply
    ) -> None:
        section = await self._resources.export(_scope(request), request.names)
        reply.document = json.dumps(section)

    @serves(ops.Resources.plan)
    async def PlanResources(
        self, request: pb.PlanResourcesRequest, reply: pb.ResourcesReply
    ) -> None:
        document = await off_loop(lambda: _parsed(request.document))
        plan = await self._resources.plan(_scope(request), document)
        reply.document = json.dumps(plan, default=vars)


def _scope(request: pb.ExportResourcesRequest | pb.PlanResourcesRequest) -> Resource:
    if request.namespace:
        return namespace_resource(request.namespace)
    if request.tenant:
        check_name(request.tenant, "tenant")
    return Resource(request.tenant)


def _parsed(text: str) -> Document:
    mistakes: list[Remark] = []
    try:
        document = well_formed(json.loads(text), mistakes)
    except (ValueError, RecursionError) as error:
        raise InvalidArgument(f"the document is not valid JSON: {error}") from None
    if mistakes:
        raise InvalidArgument(f"the broker cannot read the document: {mistakes[0].text}")
    return document
