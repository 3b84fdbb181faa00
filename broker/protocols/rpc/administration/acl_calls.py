"""The gRPC handlers for ACLs."""

from __future__ import annotations

from broker.service.administration.requests import AdministrationApi
from magnetar.admin.acl_values import Acl, AclFilter
from magnetar.admin.codec import fill, read
from magnetar.wire import admin_pb2 as pb


class AclCalls:
    """Handles CreateAcls, ListAcls and DeleteAcls."""

    def __init__(self, administration: AdministrationApi) -> None:
        self._acls = administration.acls

    async def CreateAcls(self, request: pb.CreateAclsRequest, _reply: pb.DoneReply) -> None:
        await self._acls.create(request.namespace, [read(Acl, one) for one in request.acls])

    async def ListAcls(self, request: pb.AclFilterRequest, reply: pb.AclsReply) -> None:
        for one in await self._acls.list(request.namespace, read(AclFilter, request.filter)):
            fill(reply.acls.add(), one)

    async def DeleteAcls(self, request: pb.AclFilterRequest, reply: pb.AclsReply) -> None:
        for one in await self._acls.delete(request.namespace, read(AclFilter, request.filter)):
            fill(reply.acls.add(), one)
