"""The gRPC handlers for ACLs and pattern permissions."""

from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from magnetar.admin.acl_values import Acl, AclFilter, PatternPermission
from magnetar.admin.codec import fill, read
from magnetar.wire import admin_pb2 as pb


class AclCalls:
    """Handles the calls that create, list and delete ACLs and pattern permissions."""

    def __init__(self, administration: AdministrationApi) -> None:
        self._acls = administration.acls
        self._patterns = administration.pattern_permissions

    @serves(ops.Acls.create)
    async def CreateAcls(self, request: pb.CreateAclsRequest, _reply: pb.DoneReply) -> None:
        await self._acls.create(request.namespace, [read(Acl, one) for one in request.acls])

    @serves(ops.Acls.list)
    async def ListAcls(self, request: pb.AclFilterRequest, reply: pb.AclsReply) -> None:
        for one in await self._acls.list(request.namespace, read(AclFilter, request.filter)):
            fill(reply.acls.add(), one)

    @serves(ops.Acls.delete)
    async def DeleteAcls(self, request: pb.AclFilterRequest, reply: pb.AclsReply) -> None:
        for one in await self._acls.delete(request.namespace, read(AclFilter, request.filter)):
            fill(reply.acls.add(), one)

    @serves(ops.PatternPermissions.set)
    async def SetPatternPermission(
        self, request: pb.PatternPermissionRequest, _reply: pb.DoneReply
    ) -> None:
        await self._patterns.set(request.namespace, read(PatternPermission, request.permission))

    @serves(ops.PatternPermissions.list)
    async def ListPatternPermissions(
        self, request: pb.PatternPermissionRequest, reply: pb.PatternPermissionsReply
    ) -> None:
        for one in await self._patterns.list(request.namespace):
            fill(reply.permissions.add(), one)

    @serves(ops.PatternPermissions.delete)
    async def DeletePatternPermission(
        self, request: pb.PatternPermissionRequest, reply: pb.PatternPermissionsReply
    ) -> None:
        if deleted := await self._patterns.delete(request.namespace, request.permission.role):
            fill(reply.permissions.add(), deleted)
