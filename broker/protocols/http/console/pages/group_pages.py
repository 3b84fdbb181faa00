"""Kafka's consumer groups and share groups, and the actions that reset or delete one."""

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import astuple
from typing import Any, Final

from broker.features.groups.activity import repeated_departures
from broker.protocols.http.console.formats import parse_time
from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import (
    NAMESPACE,
    Action,
    ConsolePage,
    Done,
    PageCall,
    Question,
    Values,
    url,
)
from broker.protocols.http.console.pages import topic_charts
from broker.protocols.http.console.pages.subscription_pages import NOTHING_TO_REPLAY
from broker.service.administration import operations as ops
from broker.service.administration.groups.listing import COLUMNS
from broker.service.administration.groups.values import OFFSET, SHIFT, TIME, ResetTarget
from broker.service.doctor import group_rules
from broker.service.doctor.findings import counted
from magnetar.abridge import quoted
from magnetar.admin.bounds import bound_of_partitions, up_to
from magnetar.admin.group_values import (
    GroupDetails,
    GroupPartition,
    GroupSummary,
    OffsetChange,
    OffsetReset,
)
from magnetar.admin.inspection_values import Finding, Subject
from magnetar.admin.pages import PageInfo, PageRequest
from magnetar.errors import InvalidArgument, MagnetarError, ResourceInUse, TopicNotFound

DIAGNOSED_TOPICS: Final = 3
"""The number of a group's lagging topics whose statistics its page examines."""
REBALANCES_PER_PAGE: Final = 10


def _name(call: PageCall) -> str:
    return call.resource.group or ""


async def _details(call: PageCall) -> GroupDetails:
    return await call.administration.groups.get(call.namespace, _name(call))


async def _groups(call: PageCall) -> Values:
    async def fetch(page: PageRequest) -> tuple[Sequence[GroupSummary], PageInfo]:
        listing = call.administration.group_listing
        found = await listing.list(call.text("tenant"), call.text("namespace"), page)
        return found.groups, found.page

    return {"groups": await Listing.fetched("groups", fetch, call.query, COLUMNS, "-lag")}


async def _findings(call: PageCall, group: GroupDetails) -> list[Finding]:
    api, now_ms = call.administration, call.broker.clock.wall_ms()
    if departures := repeated_departures(group.rebalances, now_ms):
        return [group_rules.keeps_rebalancing(group.namespace, group.name, departures)]
    topics = []
    for topic in group_rules.lagging_topics(group, now_ms)[:DIAGNOSED_TOPICS]:
        with suppress(MagnetarError):  # the table of partitions shows what has failed
            topics.append(await api.topics.stats(f"{group.namespace}/{topic}"))
    subject = Subject(group_rules.KIND, group.namespace, group.name)
    return [one for one in api.diagnosis.of_topics(topics) if one.subject == subject]


async def _group(call: PageCall) -> Values:
    group, query = await _details(call), call.query
    read: dict[str, list[GroupPartition]] = {one.member_id: [] for one in group.members}
    for partition in group.partitions:
        for member_id in partition.member_ids:
            read[member_id].append(partition)
    members = [
        (member, sum(one.lag or 0 for one in own), bound_of_partitions(own))
        for member, own in zip(group.members, read.values(), strict=True)
    ]
    topics = sorted({partition.topic for partition in group.partitions})
    search = call.administration.search
    return {
        "group": group,
        **await topic_charts.of_group(call, group),
        "findings": await _findings(call, group),
        "clients": {one.member_id: one.client_id or one.member_id for one in group.members},
        "topics": topics,
        "readable": {
            name for name in topics if await search.may_search(f"{group.namespace}/{name}")
        },
        "unread": sum(not one.member_ids for one in group.partitions),
        "partitions": Listing(
            "partitions",
            group.partitions,
            query,
            {"topic": lambda one: one.topic, "lag": lambda one: one.lag or 0},
        ),
        "members": Listing(
            "members",
            members,
            query,
            {"client": lambda one: one[0].client_id, "lag": lambda one: one[1]},
        ),
        "rebalances": Listing(
            "rebalances",
            enumerate(group.rebalances),
            query,
            {"client": lambda one: one[1].client_id, "age": lambda one: one[0]},
            "age",
            REBALANCES_PER_PAGE,
        ),
    }


def _target(call: PageCall) -> ResetTarget:
    to, text, value = call.text("to"), call.text("value"), None
    if to == TIME:
        if not (value := parse_time(text, call.broker.clock.wall_ms())):
            raise InvalidArgument("enter the time to reset to, such as 30m or 2026-01-31 09:30")
    elif to in (OFFSET, SHIFT):
        if not re.fullmatch(r"[-+]?[0-9]{1,18}", digits := text.replace(",", "")):
            raise InvalidArgument(f"the {to} must be a whole number, not {quoted(text)}")
        value = int(digits)
    elif text:
        raise InvalidArgument(
            "a reset to the earliest message or the end takes no time, offset or shift; choose"
            " another kind of reset, or empty that field"
        )
    partition = call.number("partition") if call.text("partition") else None
    return ResetTarget(to, value, call.text("topic"), partition)


async def _preview(call: PageCall) -> Values:
    topics = sorted({one.topic for one in (await _details(call)).partitions})
    try:
        groups, target = call.administration.groups, _target(call)
        preview = await groups.preview_reset(call.namespace, _name(call), target)
    except (InvalidArgument, ResourceInUse, TopicNotFound) as error:
        return {"topics": topics, "preview": None, "problem": str(error), "status": 400}
    is_replay = target.to in ("earliest", TIME)
    is_in_vain = is_replay and not (preview.skipped_messages or preview.repeated_messages)
    return {
        "topics": topics,
        "preview": preview,
        "hint": NOTHING_TO_REPLAY * is_in_vain,
        "time_ms": target.value if target.to == TIME else None,
        "changes": Listing("changes", preview.changes, call.query, {"topic": lambda x: x.topic}),
        "encoded": json.dumps([*map(astuple, preview.changes)], separators=(",", ":")),
    }


def _change(fields: object) -> OffsetChange:
    match fields:
        case [str(topic), int(index), int(created_ms), int() | None as old, int(new), *counts]:
            numbers: list[Any] = [index, created_ms, old or 0, new, *counts]
            if len(counts) == 3 and all(type(x) is int and 0 <= x < 1 << 63 for x in numbers):
                return OffsetChange(topic, index, created_ms, old, new, *numbers[4:])
    raise ValueError(fields)


async def _reset(call: PageCall) -> Done:
    try:
        changes = tuple(map(_change, json.loads(call.text("changes"))))
    except ValueError, TypeError, RecursionError:
        raise InvalidArgument("the form has no valid preview; preview the reset again") from None
    preview = OffsetReset(call.namespace, _name(call), changes, bool(call.text("is_upper_bound")))
    await call.administration.groups.reset(preview)
    skipped, repeated = preview.skipped_messages, preview.repeated_messages
    return Done(
        url("group", namespace=call.namespace, name=preview.group),
        f"Reset {counted(len(changes), 'partition')}. The group skips"
        f" {up_to(preview, skipped)}{counted(skipped, 'message')}, and gets"
        f" {up_to(preview, repeated)}{repeated:,} again.",
    )


def _lag(group: GroupDetails) -> str:
    return bound_of_partitions(group.partitions) + counted(group.lag, "message")


async def _ask_to_delete(call: PageCall) -> Question:
    group = await _details(call)
    offsets = counted(sum(one.offset is not None for one in group.partitions), "partition")
    return Question(
        f"Delete the group {group.name}?",
        f"This deletes its offsets in {offsets}, and gives up its lag of {_lag(group)}. It"
        " cannot be undone.",
        "Delete group",
    )


async def _delete(call: PageCall) -> Done:
    lost = ""
    with suppress(MagnetarError):
        lost = f" This gave up its lag of {_lag(await _details(call))}."
    await call.administration.groups.delete(call.namespace, _name(call))
    return Done(url("groups"), f"Deleted the group {_name(call)}.{lost}")


PAGES: Final = (
    ConsolePage("groups", ops.GroupListing.list, _groups),
    ConsolePage("group", ops.ConsumerGroups.get, _group, NAMESPACE, is_group=True),
    ConsolePage(
        "group-reset", ops.ConsumerGroups.preview_reset, _preview, NAMESPACE, is_group=True
    ),
)
ACTIONS: Final = (
    Action("reset-group", ops.ConsumerGroups.reset, _reset, NAMESPACE, is_group=True),
    Action(
        "delete-group", ops.ConsumerGroups.delete, _delete, NAMESPACE, _ask_to_delete, is_group=True
    ),
)
