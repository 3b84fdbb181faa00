"""The gRPC handlers behind `magnetar export` and `magnetar apply`."""

from __future__ import annotations

import json
from collections.abc import Sized

from broker.access.rules import Resource, namespace_resource
from broker.service.administration.definitions.importer import off_loop
from broker.service.administration.requests import AdministrationApi
from broker.service.administration.resources.draft import Draft
from broker.service.administration.resources.exporting import export_page, export_scope
from broker.service.administration.resources.planning import make_plan
from magnetar.admin.resource_document import PAGE_NAMES, Document, Remark, well_formed
from magnetar.errors import InvalidArgument
from magnetar.topic import check_name
from magnetar.wire import admin_pb2 as pb


class ResourceCalls:
    """Handles ExportResources and PlanResources."""

    def __init__(self, administration: AdministrationApi) -> None:
        self._services = administration.resources

    async def ExportResources(
        self, request: pb.ExportResourcesRequest, reply: pb.ResourcesReply
    ) -> None:
        _check_page(request.names)
        if request.names:
            section = await export_page(self._services, _scope(request), request.names)
        else:
            section = await export_scope(self._services, _scope(request))
        reply.document = json.dumps(section)

    async def PlanResources(
        self, request: pb.PlanResourcesRequest, reply: pb.ResourcesReply
    ) -> None:
        document = await off_loop(lambda: _parsed(request.document))
        draft = Draft(self._services, _scope(request), document)
        _check_page(draft.wanted.get("topics") or draft.wanted.get("users", ()))
        reply.document = json.dumps(await make_plan(draft), default=vars)


def _scope(request: pb.ExportResourcesRequest | pb.PlanResourcesRequest) -> Resource:
    if request.namespace:
        return namespace_resource(request.namespace)
    if request.tenant:
        check_name(request.tenant, "tenant")
    return Resource(request.tenant)


def _check_page(names: Sized) -> None:
    if len(names) > PAGE_NAMES:
        raise InvalidArgument(f"the call has {len(names):,} names; send at most {PAGE_NAMES}")


def _parsed(text: str) -> Document:
    mistakes: list[Remark] = []
    try:
        document = well_formed(json.loads(text), mistakes)
    except (ValueError, RecursionError) as error:
        raise InvalidArgument(f"the document is not valid JSON: {error}") from None
    if mistakes:
        raise InvalidArgument(f"the broker cannot read the document: {mistakes[0].text}")
    return document
