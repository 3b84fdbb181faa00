"""The members of consumer groups, and the administration of groups."""

from collections.abc import Collection
from contextlib import suppress
from typing import Final

from broker.features.groups.api import (
    CONSUMER,
    AssignedDescription,
    Caller,
    GroupDescription,
    GroupError,
    Join,
    MemberInfo,
    Problem,
    SubscribedTopic,
    Topics,
)
from broker.features.groups.views import CLASSIC
from broker.protocols.kafka.client import KafkaClient
from broker.protocols.kafka.errors import FAILURES, FINDING, GROUPS, KafkaCode, code_of
from broker.protocols.kafka.messages import groups as wire
from broker.protocols.kafka.rights import authorized_operations
from broker.protocols.kafka.share_groups import ShareGroups
from magnetar.errors import InvalidTopicName, TopicNotFound
from tenants.acl_index import DELETE, DESCRIBE

ID_FIRST_VERSION: Final = 4
SKIP_ASSIGNMENT_VERSION: Final = 9


async def find_topics(client: KafkaClient, names: Collection[str]) -> Topics:
    """Return those of the topics that exist, whether or not the client may describe them."""
    found = {}
    for name in sorted(names):
        with suppress(TopicNotFound, InvalidTopicName):
            topic = await client.describe_authorized(client.name_of(name))
            found[client.topic_id(topic)] = SubscribedTopic(name, len(topic.indexes))
    return found


async def group_operations(client: KafkaClient, group: str) -> int:
    """Return the bit set of what the client may do with a group."""
    return await authorized_operations(client, client.namespace.with_group(group))


class Groups:
    """Handles the requests of the classic group protocol, and lists and deletes groups."""

    def __init__(self, client: KafkaClient) -> None:
        self._client = client

    async def join(self, request: wire.JoinGroupRequest) -> wire.JoinGroupResponse:
        """Add a member to the group's next generation, and respond when that is formed."""
        client, header = self._client, self._client.header
        session_ms, rebalance_ms = request.session_timeout_ms, request.rebalance_timeout_ms
        member = MemberInfo(
            member_id=request.member_id,
            instance_id=request.instance_id or "",
            client_id=header.client_id,
            host=f"/{client.address.host}",
            session_timeout_ms=session_ms,
            rebalance_timeout_ms=session_ms if rebalance_ms < 0 else rebalance_ms,
            protocols={one.name: one.metadata for one in request.protocols},
        )
        join = Join(
            member,
            request.protocol_type,
            gets_id_first=header.version >= ID_FIRST_VERSION,
            can_skip_assignment=header.version >= SKIP_ASSIGNMENT_VERSION,
            reason=request.reason or "",
        )
        try:
            coordinator = await client.coordinator(request.group)
            joined = await coordinator.join(request.group, join, self._permitted_topics)
            coordinator.note_user(request.group, joined.member_id, client.principal.role)
        except FAILURES as error:
            new_id = error.member_id if isinstance(error, GroupError) else ""
            return wire.JoinGroupResponse(
                error=code_of(error, GROUPS), member_id=new_id or request.member_id
            )
        return wire.JoinGroupResponse(
            generation=joined.generation,
            protocol_type=joined.protocol_type,
            protocol=joined.protocol,
            leader=joined.leader,
            skip_assignment=joined.skip_assignment,
            member_id=joined.member_id,
            members=[
                wire.JoinedMember(
                    one.member_id, one.instance_id or None, one.protocols[joined.protocol]
                )
                for one in joined.members
            ],
        )

    async def _permitted_topics(self, names: Collection[str]) -> Topics:
        refused = await self._client.refused(names, DESCRIBE)
        return await find_topics(self._client, {*names} - refused)

    async def sync(self, request: wire.SyncGroupRequest) -> wire.SyncGroupResponse:
        """Take the leader's assignments, and return the caller's own."""
        caller = Caller(request.member_id, request.instance_id or "", request.generation)
        assignments = {one.member_id: one.assignment for one in request.assignments}
        try:
            coordinator = await self._client.coordinator(request.group)
            synced = await coordinator.sync(request.group, caller, assignments)
        except FAILURES as error:
            return wire.SyncGroupResponse(error=code_of(error, GROUPS))
        named = zip((request.protocol_type, request.protocol), synced, strict=False)
        if any(given not in (None, own) for given, own in named):
            return wire.SyncGroupResponse(error=KafkaCode.INCONSISTENT_GROUP_PROTOCOL)
        return wire.SyncGroupResponse(0, 0, *synced)

    async def heartbeat(self, request: wire.HeartbeatRequest) -> wire.HeartbeatResponse:
        """Keep a member in its group. An error code tells it to join again."""
        caller = Caller(request.member_id, request.instance_id or "", request.generation)
        try:
            coordinator = await self._client.coordinator(request.group)
            await coordinator.heartbeat(request.group, caller, self._permitted_topics)
            coordinator.note_user(request.group, caller.member_id, self._client.principal.role)
        except FAILURES as error:
            return wire.HeartbeatResponse(error=code_of(error, GROUPS))
        return wire.HeartbeatResponse()

    async def leave(self, request: wire.LeaveGroupRequest) -> wire.LeaveGroupResponse:
        results = [wire.LeftMember(one.member_id, one.instance_id) for one in request.members]
        try:
            coordinator = await self._client.coordinator(request.group)
            if self._client.header.version < 3:
                coordinator.leave(request.group, Caller(request.member_id))
            for one, leaving in zip(results, request.members, strict=True):
                caller = Caller(one.member_id, one.instance_id or "")
                try:
                    coordinator.leave(request.group, caller, leaving.reason or "")
                except GroupError as error:
                    one.error = code_of(error, GROUPS)
        except FAILURES as error:
            return wire.LeaveGroupResponse(error=code_of(error, GROUPS))
        return wire.LeaveGroupResponse(members=results)

    async def describe(self, request: wire.DescribeGroupsRequest) -> wire.DescribeGroupsResponse:
        """Describe classic groups. Any other group has the state `Dead`."""
        results = [await self._describe(one) for one in dict.fromkeys(request.groups)]
        for one in results:
            if request.with_operations and not one.error:
                one.operations = await group_operations(self._client, one.group)
        return wire.DescribeGroupsResponse(groups=results)

    async def _describe(self, group: str) -> wire.DescribedGroup:
        try:
            found = (await self._client.coordinator(group, DESCRIBE)).describe(group)
            if isinstance(found, GroupDescription):
                return _described(found)
        except FAILURES as error:
            if not isinstance(error, GroupError) or error.problem is not Problem.NOT_FOUND:
                return wire.DescribedGroup(code_of(error, GROUPS), group)
        return wire.DescribedGroup(group=group, state="Dead")

    async def list(self, request: wire.ListGroupsRequest) -> wire.ListGroupsResponse:
        """List the namespace's groups of all types, filtered by state and type."""
        client = self._client
        states, types = ({*map(str.lower, texts)} for texts in (request.states, request.types))
        try:
            found = await client.requests.list_groups(client.principal, client.namespace)
            shared = await ShareGroups(client).list()
        except FAILURES as error:
            return wire.ListGroupsResponse(error=code_of(error, FINDING))
        return wire.ListGroupsResponse(
            groups=[
                one
                for one in (*map(_listed, found), *shared)
                if (not states or one.state.lower() in states)
                and (not types or one.group_type in types)
            ]
        )

    async def delete(self, request: wire.DeleteGroupsRequest) -> wire.DeleteGroupsResponse:
        results = [*map(wire.DeletedGroup, request.groups)]
        for one in results:
            try:
                coordinator = await self._client.coordinator(one.group, DELETE)
                if await self._client.broker.shares.is_share_group(
                    self._client.namespace, one.group
                ):
                    one.error = await ShareGroups(self._client).delete(one.group)
                    continue
                with self._client.audited(f"delete consumer group {one.group!r:.300}"):
                    await coordinator.delete(one.group)
            except FAILURES as error:
                one.error = code_of(error, GROUPS)
        return wire.DeleteGroupsResponse(groups=results)


def _listed(group: GroupDescription | AssignedDescription) -> wire.ListedGroup:
    if isinstance(group, AssignedDescription):
        return wire.ListedGroup(group.group, CONSUMER, group.state.value, CONSUMER)
    return wire.ListedGroup(group.group, group.protocol_type, group.state.value, CLASSIC)


def _described(group: GroupDescription) -> wire.DescribedGroup:
    members = [
        wire.DescribedMember(
            one.member_id,
            one.instance_id or None,
            one.client_id,
            one.host,
            one.protocols.get(group.protocol, b""),
            one.assignment if group.protocol else b"",
        )
        for one in group.members
    ]
    state = group.state.value
    return wire.DescribedGroup(0, group.group, state, group.protocol_type, group.protocol, members)
