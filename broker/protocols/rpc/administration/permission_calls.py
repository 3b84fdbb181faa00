"""The gRPC handlers for permissions."""

from __future__ import annotations

from broker.service.administration.requests import AdministrationApi
from magnetar.admin.codec import fill
from magnetar.admin.values import Permission
from magnetar.errors import InvalidArgument
from magnetar.wire import admin_pb2 as pb


class PermissionCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._permissions = administration.permissions

    async def GrantPermission(
        self, request: pb.GrantPermissionRequest, reply: pb.PermissionsReply
    ) -> None:
        _check_one_place(request)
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

    async def RevokePermission(
        self, request: pb.RevokePermissionRequest, reply: pb.PermissionsReply
    ) -> None:
        _check_one_place(request)
        _fill_reply(
            reply,
            await self._permissions.revoke(
                request.role,
                tenant=request.tenant,
                namespace=request.namespace,
                topic=request.topic,
            ),
        )

    async def ListPermissions(
        self, request: pb.ListPermissionsRequest, reply: pb.PermissionsReply
    ) -> None:
        _check_one_place(request)
        _fill_reply(
            reply, await self._permissions.list(tenant=request.tenant, namespace=request.namespace)
        )


def _check_one_place(
    request: pb.GrantPermissionRequest | pb.RevokePermissionRequest | pb.ListPermissionsRequest,
) -> None:
    """Raise InvalidArgument unless the request names exactly one of tenant, namespace and topic.

    With several names, a request could be authorized for one resource and then change another
    resource.
    """
    if sum(bool(getattr(request, part, "")) for part in ("tenant", "namespace", "topic")) != 1:
        raise InvalidArgument("exactly one of tenant, namespace and topic must be given")


def _fill_reply(reply: pb.PermissionsReply, found: tuple[Permission, ...]) -> None:
    for one in found:
        fill(reply.permissions.add(), one)
