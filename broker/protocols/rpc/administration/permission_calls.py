"""The gRPC handlers for permissions."""

from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.clients.operations import one_place
from broker.service.administration.operations import AdministrationApi
from magnetar.admin.codec import fill
from magnetar.admin.values import Permission
from magnetar.wire import admin_pb2 as pb


class PermissionCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._permissions = administration.permissions

    @serves(ops.Permissions.grant)
    async def GrantPermission(
        self, request: pb.GrantPermissionRequest, reply: pb.PermissionsReply
    ) -> None:
        _fill_reply(
            reply,
            await self._permissions.grant(
                request.role,
                request.actions,
                tenant=request.tenant,
                namespace=request.namespace,
                topic=request.topic,
                subscription_prefix=request.subscription_prefix,
            ),
        )

    @serves(ops.Permissions.revoke)
    async def RevokePermission(
        self, request: pb.RevokePermissionRequest, reply: pb.PermissionsReply
    ) -> None:
        _fill_reply(
            reply,
            await self._permissions.revoke(
                request.role,
                tenant=request.tenant,
                namespace=request.namespace,
                topic=request.topic,
            ),
        )

    @serves(ops.Permissions.list)
    async def ListPermissions(
        self, request: pb.ListPermissionsRequest, reply: pb.PermissionsReply
    ) -> None:
        one_place(request.tenant, request.namespace)
        _fill_reply(
            reply, await self._permissions.list(tenant=request.tenant, namespace=request.namespace)
        )


def _fill_reply(reply: pb.PermissionsReply, found: tuple[Permission, ...]) -> None:
    for one in found:
        fill(reply.permissions.add(), one)
