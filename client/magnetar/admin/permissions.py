"""The permissions of roles on tenants, namespaces and topics."""

from collections.abc import Sequence

from magnetar.admin.acl_values import PatternPermission
from magnetar.admin.codec import fill, read
from magnetar.admin.optional_names import optional_name
from magnetar.admin.topics import full
from magnetar.admin.transport import Transport, invoke
from magnetar.admin.values import Permission
from magnetar.wire import admin_pb2 as pb


class Permissions:
    """Grants, revokes and lists permissions, as `client.admin.permissions`."""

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
        subscription_prefix: str | None = None,
    ) -> tuple[Permission, ...]:
        """Replace a role's permissions on a tenant, a namespace or a topic.

        Give exactly one of `tenant`, `namespace` and `topic`.

        Args:
            role: The role.
            actions: `"admin"` for a tenant, or `"produce"`, `"consume"` or both for a namespace or
                a topic. They replace the role's previous actions on that resource.
            tenant: The tenant's name.
            namespace: The namespace, as `tenant/namespace`.
            topic: The topic's name. The grant covers all its partitions.
            subscription_prefix: Limits `"consume"` to subscriptions whose names start with this
                prefix. None means all subscriptions.

        Returns:
            All permissions of the tenant, or of the namespace and its topics.

        Raises:
            ResourceNotFound: The tenant or namespace does not exist.
            InvalidArgument: The role is empty, an action does not apply to the resource, or not
                exactly one resource is given.
        """
        return await self._call(
            "GrantPermission",
            pb.GrantPermissionRequest(
                tenant=tenant,
                namespace=namespace,
                topic=topic and full(topic),
                role=role,
                actions=[actions] if isinstance(actions, str) else actions,
                subscription_prefix=optional_name(subscription_prefix, "subscription_prefix"),
            ),
        )

    async def revoke(
        self, role: str, *, tenant: str = "", namespace: str = "", topic: str = ""
    ) -> tuple[Permission, ...]:
        """Remove a role's permissions on a tenant, a namespace or a topic.

        Give exactly one of `tenant`, `namespace` and `topic`. The role keeps its grants on all
        other resources. Clients that depend on the removed grant are disconnected within 2 s.

        Args:
            role: The role. If it has no grant on the resource, nothing changes.
            tenant: The tenant's name.
            namespace: The namespace, as `tenant/namespace`.
            topic: The topic's name.

        Returns:
            The remaining permissions of the tenant, or of the namespace and its topics.

        Raises:
            ResourceNotFound: The tenant or namespace does not exist.
            InvalidArgument: Not exactly one resource is given.
        """
        return await self._call(
            "RevokePermission",
            pb.RevokePermissionRequest(
                tenant=tenant, namespace=namespace, topic=topic and full(topic), role=role
            ),
        )

    async def list(self, *, tenant: str = "", namespace: str = "") -> tuple[Permission, ...]:
        """List the permissions of a tenant or a namespace.

        Give exactly one of `tenant` and `namespace`.

        Args:
            tenant: The tenant's name.
            namespace: The namespace, as `tenant/namespace`.

        Returns:
            The tenant's administrators, or the grants on the namespace and its topics.

        Raises:
            ResourceNotFound: The tenant or namespace does not exist.
            InvalidArgument: Not exactly one resource is given.
        """
        return await self._call(
            "ListPermissions", pb.ListPermissionsRequest(tenant=tenant, namespace=namespace)
        )

    async def set_patterns(self, namespace: str, permission: PatternPermission) -> None:
        """Replace a role's patterns for the queues and exchanges of a namespace, as in RabbitMQ.

        Consumers that lose their permission end within 2 s.

        Args:
            namespace: The namespace, as `tenant/namespace`.
            permission: The role and its three patterns.

        Raises:
            ResourceNotFound: The namespace does not exist.
            InvalidArgument: A pattern is invalid, or the namespace would have too many.
        """
        request = pb.PatternPermissionRequest(namespace=namespace)
        fill(request.permission, permission)
        await invoke(self._transport, "SetPatternPermission", request, pb.DoneReply)

    async def list_patterns(self, namespace: str) -> tuple[PatternPermission, ...]:
        """List the pattern permissions of a namespace.

        Args:
            namespace: The namespace, as `tenant/namespace`.

        Returns:
            The permissions, sorted by role.

        Raises:
            ResourceNotFound: The namespace does not exist.
        """
        return await self._patterns("ListPatternPermissions", namespace)

    async def delete_patterns(self, namespace: str, role: str) -> bool:
        """Remove a role's patterns. Consumers that depend on them end within 2 s.

        Args:
            namespace: The namespace, as `tenant/namespace`.
            role: The role.

        Returns:
            Whether the role had patterns.

        Raises:
            ResourceNotFound: The namespace does not exist.
        """
        return bool(await self._patterns("DeletePatternPermission", namespace, role))

    async def _patterns(
        self, method: str, namespace: str, role: str = ""
    ) -> tuple[PatternPermission, ...]:
        request = pb.PatternPermissionRequest(namespace=namespace)
        request.permission.role = role
        reply = await invoke(self._transport, method, request, pb.PatternPermissionsReply)
        return tuple(read(PatternPermission, one) for one in reply.permissions)

    async def _call(
        self,
        method: str,
        request: pb.GrantPermissionRequest | pb.RevokePermissionRequest | pb.ListPermissionsRequest,
    ) -> tuple[Permission, ...]:
        reply = await invoke(self._transport, method, request, pb.PermissionsReply)
        return tuple(read(Permission, one) for one in reply.permissions)
