"""Routes for Kafka's consumer groups and share groups. Pulsar has no equivalent."""

from __future__ import annotations

from dataclasses import asdict
from typing import Final, Literal

from broker.protocols.http.rest.models import Count, Int64, ListOf, Model, Partitions
from broker.protocols.http.rest.paging import PageInfo, ScopedQuery
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration.groups.values import ResetTarget
from magnetar.admin import group_values as values

ROUTES: Final = RouteTable()
GROUPS: Final = "/admin/v2/groups"
GROUP: Final = GROUPS + "/{tenant}/{namespace}/{group}"


class GroupSummary(Model):
    """A row of the list of groups. Its topics are named within its namespace."""

    namespace: str
    name: str
    type: str
    state: str
    members: int
    topics: list[str]
    lag: int
    is_lag_complete: bool


class GroupList(Model):
    """One page of groups. They can be sorted by name, type, state, members and lag."""

    groups: list[GroupSummary]
    page: PageInfo


class TopicAssignment(Model):
    """A topic that a member subscribes to, and the partitions that it has."""

    topic: str
    partitions: list[int]


class GroupMember(Model):
    """A member of a group. Only an administrator of the tenant sees its user."""

    member_id: str
    instance_id: str
    client_id: str
    address: str
    user: str
    assignment: list[TopicAssignment]


class GroupPartition(Model):
    """A group's position in a partition. No member reads one without `memberIds`."""

    topic: str
    partition: int
    offset: int | None
    end_offset: int | None
    lag: int | None
    oldest_ms: int
    committed_ms: int
    member_ids: list[str]
    problem: str


class Rebalance(Model):
    """What a member did to make its group rebalance."""

    time_ms: int
    cause: str
    reason: str
    member_id: str
    client_id: str
    address: str
    member_age_ms: int
    poll_interval_ms: int


class GroupDetails(Model):
    """A group with its members, its partitions and its recent rebalances, newest first."""

    namespace: str
    name: str
    type: str
    state: str
    assignor: str
    coordinator: str
    lag: int
    committed_ms: int
    members: list[GroupMember]
    partitions: list[GroupPartition]
    missing_topics: list[str]
    rebalances: list[Rebalance]


class ResetQuery(Model):
    """Where to move a group. `value` is the time in milliseconds, the offset, or the shift."""

    to: Literal["earliest", "latest", "time", "offset", "shift"]
    value: Int64 | None = None
    topic: str = ""
    partition: Partitions | None = None


class OffsetChange(Model):
    """What a reset does in one partition. `lag` is the lag afterwards."""

    topic: str
    partition: Partitions
    topic_created_ms: Count
    old_offset: Count | None = None
    new_offset: Count
    skipped_messages: Count = 0
    repeated_messages: Count = 0
    lag: Count = 0


class OffsetReset(Model):
    """The preview of a reset. Post it to apply exactly these offsets."""

    changes: ListOf[OffsetChange]


@ROUTES.add("GET", GROUPS, "groups.list", query=ScopedQuery)
async def _list(call: Call) -> GroupList:
    """List the groups."""
    query, listing = call.query, call.administration.group_listing
    found = await listing.list(query.tenant, query.namespace, query.request())
    return GroupList(**asdict(found))


@ROUTES.add("GET", GROUP, "groups.get")
async def _get(call: Call) -> GroupDetails:
    """Get a group."""
    found = await call.administration.groups.get(call.namespace, call.path["group"])
    return GroupDetails(**asdict(found))


@ROUTES.add("GET", f"{GROUP}/reset", "groups.reset", query=ResetQuery)
async def _preview(call: Call) -> OffsetReset:
    """Preview a reset of a group's offsets."""
    target = ResetTarget(**call.query.model_dump(by_alias=False))
    found = await call.administration.groups.preview_reset(
        call.namespace, call.path["group"], target
    )
    return OffsetReset(changes=[OffsetChange(**asdict(one)) for one in found.changes])


@ROUTES.add("POST", f"{GROUP}/reset", "groups.reset", body=OffsetReset)
async def _reset(call: Call) -> None:
    """Apply a previewed reset."""
    changes = (values.OffsetChange(**one.model_dump(by_alias=False)) for one in call.body.changes)
    await call.administration.groups.reset(
        values.OffsetReset(call.namespace, call.path["group"], tuple(changes))
    )


@ROUTES.add("DELETE", GROUP, "groups.delete")
async def _delete(call: Call) -> None:
    """Delete a group that has no members."""
    await call.administration.groups.delete(call.namespace, call.path["group"])
