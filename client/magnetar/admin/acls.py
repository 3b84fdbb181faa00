"""The ACLs of namespaces."""

from collections.abc import Sequence
from dataclasses import fields

from magnetar.admin.acl_values import Acl, AclFilter
from magnetar.admin.codec import fill, read
from magnetar.admin.optional_names import optional_name
from magnetar.admin.transport import Transport, invoke
from magnetar.wire import admin_pb2 as pb


class Acls:
    """Creates, lists and deletes ACLs, as `client.admin.acls`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def create(self, namespace: str, acls: Sequence[Acl]) -> None:
        """Store all of the ACLs, or none of them. Open streams follow the change within 2 s.

        Args:
            namespace: The namespace, as `tenant/namespace`.
            acls: The ACLs. One that exists already is no error.

        Raises:
            ResourceNotFound: The namespace does not exist.
            InvalidArgument: An ACL is invalid, or the namespace would have too many.
        """
        request = pb.CreateAclsRequest(namespace=namespace)
        for one in acls:
            fill(request.acls.add(), one)
        await invoke(self._transport, "CreateAcls", request, pb.DoneReply)

    async def list(self, namespace: str, matching: AclFilter | None = None) -> tuple[Acl, ...]:
        """List the ACLs of a namespace.

        Args:
            namespace: The namespace, as `tenant/namespace`.
            matching: Selects the ACLs. None means all.

        Returns:
            The ACLs, sorted by principal.

        Raises:
            ResourceNotFound: The namespace does not exist.
            InvalidArgument: The filter is invalid.
        """
        return await self._call("ListAcls", namespace, matching or AclFilter())

    async def delete(self, namespace: str, matching: AclFilter) -> tuple[Acl, ...]:
        """Delete the ACLs that match a filter.

        Args:
            namespace: The namespace, as `tenant/namespace`.
            matching: Selects the ACLs. A filter without fields selects all.

        Returns:
            The deleted ACLs.

        Raises:
            ResourceNotFound: The namespace does not exist.
            InvalidArgument: The filter is invalid, or one of its values is empty.
        """
        for field in fields(matching):
            optional_name(getattr(matching, field.name), field.name)
        return await self._call("DeleteAcls", namespace, matching)

    async def _call(self, method: str, namespace: str, matching: AclFilter) -> tuple[Acl, ...]:
        request = pb.AclFilterRequest(namespace=namespace)
        fill(request.filter, matching)
        reply = await invoke(self._transport, method, request, pb.AclsReply)
        return tuple(read(Acl, one) for one in reply.acls)
