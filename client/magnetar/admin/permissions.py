"""Who may do what with a tenant, a namespace or a topic."""

from __future__ import annotations

from collections.abc import Sequence

from magnetar.admin.codec import read
from magnetar.admin.topics import full
from magnetar.admin.transport import Transport, invoke
from magnetar.admin.values import Permission
from magnetar.wire import admin_pb2 as pb


class Permissions:
    """`client.admin.permissions`; each call names a tenant, a namespace or a topic."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def grant(
        self,
        role: str,
        actions: Sequence[str],
        *,
        tenant: str = "",
        namespace: str = "",
        topic: str = "",
        subscription_prefix: str = "",
    ) -> tuple[Permission, ...]:
        """Let a role do this there, in the place of what it might before: `admin` with a tenant,
        `produce` and `consume` with the others. Answers all permissions of the tenant or namespace.
        Raises ResourceNotFound."""
        return await self._call(
            "GrantPermission",
            pb.GrantPermissionRequest(
                tenant=tenant,
                namespace=namespace,
                topic=topic and full(topic),
                role=role,
                actions=[actions] if isinstance(actions, str) else actions,
                subscription_prefix=subscription_prefix,
            ),
        )

    async def revoke(
        self, role: str, *, tenant: str = "", namespace: str = "", topic: str = ""
    ) -> tuple[Permission, ...]:
        """Take back what the role was granted there; clients that use it are cut off within 2 s.
        Raises ResourceNotFound."""
        return await self._call(
            "RevokePermission",
            pb.RevokePermissionRequest(
                tenant=tenant, namespace=namespace, topic=topic and full(topic), role=role
            ),
        )

    async def list(self, *, tenant: str = "", namespace: str = "") -> tuple[Permission, ...]:
        """Those of a namespace, with its topics, or the administrators of a tenant. Raises
        ResourceNotFound."""
        return await self._call(
            "ListPermissions", pb.ListPermissionsRequest(tenant=tenant, namespace=namespace)
        )

    async def _call(
        self,
        method: str,
        request: pb.GrantPermissionRequest | pb.RevokePermissionRequest | pb.ListPermissionsRequest,
    ) -> tuple[Permission, ...]:
        reply = await invoke(self._transport, method, request, pb.PermissionsReply)
        return tuple(read(Permission, one) for one in reply.permissions)
