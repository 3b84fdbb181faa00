"""The messages of the members of consumer groups, and of their administration."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

from broker.protocols.kafka.codec import NOT_PROVIDED, Bool, Int16, Int32, Versions


@dataclass(slots=True)
class GroupProtocol:
    name: str = ""
    metadata: bytes = b""


@dataclass(slots=True)
class JoinGroupRequest:
    group: str = ""
    session_timeout_ms: Int32 = 0
    rebalance_timeout_ms: Annotated[Int32, Versions(1)] = -1
    member_id: str = ""
    instance_id: Annotated[str | None, Versions(5)] = None
    protocol_type: str = ""
    protocols: Sequence[GroupProtocol] = ()
    reason: Annotated[str | None, Versions(8)] = None


@dataclass(slots=True)
class JoinedMember:
    member_id: str = ""
    instance_id: Annotated[str | None, Versions(5)] = None
    metadata: bytes = b""


@dataclass(slots=True)
class JoinGroupResponse:
    throttle_ms: Annotated[Int32, Versions(2)] = 0
    error: Int16 = 0
    generation: Int32 = -1
    protocol_type: Annotated[str | None, Versions(7)] = None
    protocol: str = ""
    leader: str = ""
    skip_assignment: Annotated[Bool, Versions(9)] = False
    member_id: str = ""
    members: Sequence[JoinedMember] = ()


@dataclass(slots=True)
class Assignment:
    member_id: str = ""
    assignment: bytes = b""


@dataclass(slots=True)
class SyncGroupRequest:
    group: str = ""
    generation: Int32 = 0
    member_id: str = ""
    instance_id: Annotated[str | None, Versions(3)] = None
    protocol_type: Annotated[str | None, Versions(5)] = None
    protocol: Annotated[str | None, Versions(5)] = None
    assignments: Sequence[Assignment] = ()


@dataclass(slots=True)
class SyncGroupResponse:
    throttle_ms: Annotated[Int32, Versions(1)] = 0
    error: Int16 = 0
    protocol_type: Annotated[str | None, Versions(5)] = None
    protocol: Annotated[str | None, Versions(5)] = None
    assignment: bytes = b""


@dataclass(slots=True)
class HeartbeatRequest:
    group: str = ""
    generation: Int32 = 0
    member_id: str = ""
    instance_id: Annotated[str | None, Versions(3)] = None


@dataclass(slots=True)
class HeartbeatResponse:
    throttle_ms: Annotated[Int32, Versions(1)] = 0
    error: Int16 = 0


@dataclass(slots=True)
class LeavingMember:
    member_id: str = ""
    instance_id: str | None = None
    reason: Annotated[str | None, Versions(5)] = None


@dataclass(slots=True)
class LeaveGroupRequest:
    group: str = ""
    member_id: Annotated[str, Versions(0, 2)] = ""
    members: Annotated[Sequence[LeavingMember], Versions(3)] = ()


@dataclass(slots=True)
class LeftMember:
    member_id: str = ""
    instance_id: str | None = None
    error: Int16 = 0


@dataclass(slots=True)
class LeaveGroupResponse:
    throttle_ms: Annotated[Int32, Versions(1)] = 0
    error: Int16 = 0
    members: Annotated[Sequence[LeftMember], Versions(3)] = ()


@dataclass(slots=True)
class DescribeGroupsRequest:
    groups: Sequence[str] = ()
    with_operations: Annotated[Bool, Versions(3)] = False


@dataclass(slots=True)
class DescribedMember:
    member_id: str = ""
    instance_id: Annotated[str | None, Versions(4)] = None
    client_id: str = ""
    host: str = ""
    metadata: bytes = b""
    assignment: bytes = b""


@dataclass(slots=True)
class DescribedGroup:
    error: Int16 = 0
    group: str = ""
    state: str = ""
    protocol_type: str = ""
    protocol: str = ""
    members: Sequence[DescribedMember] = ()
    operations: Annotated[Int32, Versions(3)] = NOT_PROVIDED


@dataclass(slots=True)
class DescribeGroupsResponse:
    throttle_ms: Annotated[Int32, Versions(1)] = 0
    groups: Sequence[DescribedGroup] = ()


@dataclass(slots=True)
class ListGroupsRequest:
    states: Annotated[Sequence[str], Versions(4)] = ()
    types: Annotated[Sequence[str], Versions(5)] = ()


@dataclass(slots=True)
class ListedGroup:
    group: str = ""
    protocol_type: str = ""
    state: Annotated[str, Versions(4)] = ""
    group_type: Annotated[str, Versions(5)] = ""


@dataclass(slots=True)
class ListGroupsResponse:
    throttle_ms: Annotated[Int32, Versions(1)] = 0
    error: Int16 = 0
    groups: Sequence[ListedGroup] = ()


@dataclass(slots=True)
class DeleteGroupsRequest:
    groups: Sequence[str] = ()


@dataclass(slots=True)
class DeletedGroup:
    group: str = ""
    error: Int16 = 0


@dataclass(slots=True)
class DeleteGroupsResponse:
    throttle_ms: Int32 = 0
    groups: Sequence[DeletedGroup] = ()
