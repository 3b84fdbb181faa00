"""Kafka's consumer groups and share groups."""

from typing import Final

from magnetar.admin.codec import fill, read
from magnetar.admin.group_values import GroupDetails, GroupList, OffsetReset
from magnetar.admin.optional_names import optional_name
from magnetar.admin.pages import PageRequest
from magnetar.admin.transport import Transport, invoke
from magnetar.errors import InvalidArgument
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT
from magnetar.wire import admin_pb2 as pb

DEFAULT: Final = f"{DEFAULT_TENANT}/{DEFAULT_NAMESPACE}"


class Groups:
    """Lists, shows, resets and deletes Kafka's groups, as `client.admin.groups`.

    A call needs the same permissions as on the Kafka port. RocketMQ's consumer groups are
    subscriptions.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def list(
        self, *, tenant: str = "", namespace: str = "", page: PageRequest | None = None
    ) -> GroupList:
        """List the groups that the caller may describe, without loading any topic.

        Args:
            tenant: Only this tenant's groups.
            namespace: Only the groups of this tenant/namespace.
            page: The rows to return. A search looks at the namespace, name, type, state and
                topics. The columns are `name`, `type`, `state`, `members` and `lag`.
        """
        request = pb.ListGroupsRequest(tenant=tenant, namespace=namespace)
        fill(request.page, page or PageRequest())
        reply = await invoke(self._transport, "ListGroups", request, pb.ListGroupsReply)
        return read(GroupList, reply)

    async def get(self, group: str, *, namespace: str = DEFAULT) -> GroupDetails:
        """Return a group's members, its lag in each partition, and its recent rebalances.

        Args:
            group: The group's name.
            namespace: Its namespace, as tenant/namespace.

        Raises:
            ResourceNotFound: There is no such group.
        """
        request = pb.GroupRequest(namespace=namespace, group=group)
        reply = await invoke(self._transport, "GetGroup", request, pb.GetGroupReply)
        return read(GroupDetails, reply.group)

    async def preview_reset(
        self,
        group: str,
        to: str,
        value: int | None = None,
        *,
        namespace: str = DEFAULT,
        topic: str | None = None,
        partition: int | None = None,
    ) -> OffsetReset:
        """Compute a group's new offsets, and change nothing. Pass the result to `reset`.

        An offset outside a partition becomes its start or its end.

        Args:
            group: The group's name.
            to: `"earliest"`, `"latest"`, `"time"`, `"offset"` or `"shift"`. A shift leaves out the
                partitions in which the group has no offset.
            value: The time in milliseconds since the epoch, the offset, or the number to add to
                the current offset.
            namespace: The group's namespace, as tenant/namespace.
            topic: Only this topic of the namespace. Default: all topics in which the group has
                offsets.
            partition: Only this partition of `topic`.

        Raises:
            ResourceNotFound: There is no such group.
            TopicNotFound: There is no such topic or partition.
            ResourceInUse: The group has members.
        """
        topic = optional_name(topic, "topic")
        try:
            request = pb.PreviewGroupResetRequest(
                namespace=namespace,
                group=group,
                target=pb.ResetTarget(to=to, value=value, topic=topic, partition=partition),
            )
        except (TypeError, ValueError) as error:
            raise InvalidArgument(f"invalid reset: {error}") from None
        reply = await invoke(
            self._transport, "PreviewGroupReset", request, pb.PreviewGroupResetReply
        )
        return read(OffsetReset, reply.reset)

    async def reset(self, preview: OffsetReset) -> None:
        """Give a group exactly the offsets of a preview. It is safe to repeat the call.

        A consumer group gets all of them or none. A share group is checked in all partitions
        first, and then moved in each; repeat the call if it fails in between.

        Args:
            preview: The result of `preview_reset`.

        Raises:
            ResourceNotFound: There is no such group.
            ResourceInUse: The group has members, or its offsets or topics have changed since the
                preview.
        """
        request = pb.ResetGroupRequest()
        try:
            fill(request, preview)
        except (TypeError, ValueError) as error:
            raise InvalidArgument(f"invalid reset: {error}") from None
        await invoke(self._transport, "ResetGroup", request, pb.DoneReply)

    async def delete(self, group: str, *, namespace: str = DEFAULT) -> None:
        """Delete a group with its offsets. Its topics no longer keep messages for it.

        Args:
            group: The group's name.
            namespace: Its namespace, as tenant/namespace.

        Raises:
            ResourceNotFound: There is no such group.
            ResourceInUse: The group has members, or an open transaction commits its offsets.
        """
        request = pb.GroupRequest(namespace=namespace, group=group)
        await invoke(self._transport, "DeleteGroup", request, pb.DoneReply)
