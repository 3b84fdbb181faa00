"""Routes for Kafka's consumer groups and share groups. Pulsar has no equivalent."""

from dataclasses import asdict
from typing import Final, Literal

from broker.protocols.http.rest.models import Count, Int64, ListOf, Model, Name, Partitions
from broker.protocols.http.rest.paging import ScopedQuery
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops
from broker.service.administration.groups.values import ResetTarget
from magnetar.admin import group_values as values
from magnetar.admin.group_values import GroupDetails, GroupList

ROUTES: Final = RouteTable()
GROUPS: Final = "/admin/v2/groups"
GROUP: Final = GROUPS + "/{tenant}/{namespace}/{group}"


class ResetQuery(Model):
    """Where to move a group. `value` is the time in milliseconds, the offset, or the shift."""

    to: Literal["earliest", "latest", "time", "offset", "shift"]
    value: Int64 | None = None
    topic: Name = ""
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


@ROUTES.add("GET", GROUPS, ops.GroupListing.list, query=ScopedQuery)
async def _list(call: Call) -> GroupList:
    """List the groups."""
    query, listing = call.query, call.administration.group_listing
    return await listing.list(query.tenant, query.namespace, query.request())


@ROUTES.add("GET", GROUP, ops.ConsumerGroups.get)
async def _get(call: Call) -> GroupDetails:
    """Get a group."""
    return await call.administration.groups.get(call.namespace, call.path["group"])


@ROUTES.add("GET", f"{GROUP}/reset", ops.ConsumerGroups.preview_reset, query=ResetQuery)
async def _preview(call: Call) -> OffsetReset:
    """Preview a reset of a group's offsets."""
    target = ResetTarget(**call.query.model_dump(by_alias=False))
    found = await call.administration.groups.preview_reset(
        call.namespace, call.path["group"], target
    )
    return OffsetReset(changes=[OffsetChange(**asdict(one)) for one in found.changes])


@ROUTES.add("POST", f"{GROUP}/reset", ops.ConsumerGroups.reset, body=OffsetReset)
async def _reset(call: Call) -> None:
    """Apply a previewed reset."""
    changes = (values.OffsetChange(**one.model_dump(by_alias=False)) for one in call.body.changes)
    await call.administration.groups.reset(
        values.OffsetReset(call.namespace, call.path["group"], tuple(changes))
    )


@ROUTES.add("DELETE", GROUP, ops.ConsumerGroups.delete)
async def _delete(call: Call) -> None:
    """Delete a group that has no members."""
    await call.administration.groups.delete(call.namespace, call.path["group"])
