"""Finds the topics in which a change of policies can discard messages, and counts those.

The brokers decide which changes can, with the plan that they make for `magnetar apply`.
"""

import asyncio
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from magnetar.admin.admin import Admin, transport_of
from magnetar.admin.resource_document import Document
from magnetar.admin.topic_values import TopicStats
from magnetar.cli.admin.discards import Count, backlog_of, is_unreachable, stored_in
from magnetar.cli.printing import counted
from magnetar.cli.resources.requests import plan_document
from magnetar.errors import InvalidArgument, MagnetarError
from magnetar.topic import TopicName

MAX_COUNTED_TOPICS: Final = 100
"""Counting loads a topic, so further ones are only named."""
COUNTS_AT_ONCE: Final = 8
LIMIT_S: Final = 20.0
"""How long the plan may take, and how long the counting may."""
CONFIRMED_LIMIT_S: Final = 3.0
"""With `--yes`, the count is only a report."""

_OF_TOPIC: Final = re.compile(r"topic (\S+): (.*)")

Changes = Mapping[str, int | bool | str | None]


class AtRisk(NamedTuple):
    """The messages that a change can discard, and a line for each topic, largest first."""

    total: Count
    details: Sequence[str]

    @property
    def is_empty(self) -> bool:
        return self.total.messages == 0 and not self.details


async def at_risk_of_policies(
    admin: Admin, changes: Changes, *, namespace: str, topic: str, yes: bool
) -> AtRisk:
    """Return what is at risk. Raises ConnectionFailed if no broker is reachable.

    Without `yes`, it raises InvalidArgument if the brokers refuse to plan the change.
    """
    limit_s = _limit_s(yes)
    try:
        async with asyncio.timeout(limit_s):
            plan = await plan_document(transport_of(admin), _document(changes, namespace, topic))
    except TimeoutError:
        return AtRisk(Count(None, problem=f"the check took more than {limit_s:.0f} s"), ())
    except InvalidArgument:
        return AtRisk(Count(0), ())  # the change itself reports an invalid name
    except MagnetarError as error:
        if is_unreachable(error):
            raise
        return AtRisk(Count(None, problem=f"the check failed: {error}"), ())
    # A mistake in one value leaves the others planned, and the change itself reports it.
    if problems := [one.text for one in plan.mistakes if one.path[-2:-1] != ("policies",)]:
        if not yes:
            raise InvalidArgument(f"{problems[0]} (--yes skips the check for discarded messages)")
        return AtRisk(Count(None, problem=f"the check failed: {problems[0]}"), ())
    return await at_risk(admin, [remark.text for remark in plan.discards], yes=yes)


def _limit_s(yes: bool) -> float:
    return CONFIRMED_LIMIT_S if yes else LIMIT_S


def _text(value: int | bool | str | None) -> str | None:
    if isinstance(value, bool):
        return str(value).lower()
    return None if value is None else str(value)


def _document(changes: Changes, namespace: str, topic: str) -> Document:
    texts = {name: _text(value) for name, value in changes.items()}
    section: Document = {"policies": texts}
    if topic:
        name = TopicName.parse(topic).base
        namespace = f"{name.tenant}/{name.namespace}"
        section = {"topics": {name.local: {"create": False, **section}}}
    if not namespace:
        return section
    tenant, _, local = namespace.partition("/")
    return {"tenants": {tenant: {"namespaces": {local: section}}}}


async def at_risk(admin: Admin, discards: Sequence[str], *, yes: bool) -> AtRisk:
    """Count the messages of the topics that a plan's discards name. Empty topics are left out."""
    reasons: dict[str, list[str]] = {}
    others = []
    for text in discards:
        if found := _OF_TOPIC.fullmatch(text):
            reasons.setdefault(found[1], []).append(found[2])
        else:
            others.append(text)
    stats = await _stats_of(admin, [*reasons][:MAX_COUNTED_TOPICS], _limit_s(yes))
    stored = {name: stored_in(one, with_delayed=True).messages for name, one in stats.items()}
    details = []
    for name in sorted(reasons, key=lambda name: -(stored.get(name) or 0)):
        why = "; ".join(reasons[name])
        if (messages := stored.get(name)) is None:
            others.append(f"topic {name} (not counted): {why}")
        elif messages:
            backlog = _largest_backlog(stats[name])
            details.append(
                f"topic {name} ({counted(messages, 'message')}, backlog {backlog}): {why}"
            )
    total = sum(filter(None, stored.values()))
    if not others:
        return AtRisk(Count(total, "up to" if total else ""), details)
    problem = f"up to {total} in the topics that were counted" if total else ""
    return AtRisk(Count(None, problem=problem), details + others)


def _largest_backlog(stats: TopicStats) -> int:
    of_groups = (group.backlog_messages for group in stats.groups)
    return max((*map(backlog_of, stats.subscriptions), *of_groups), default=0)


async def _stats_of(admin: Admin, topics: Sequence[str], limit_s: float) -> dict[str, TopicStats]:
    found: dict[str, TopicStats] = {}

    async def work(waiting: Iterator[str]) -> None:
        for topic in waiting:
            with suppress(MagnetarError):
                found[topic] = await admin.topics.stats(topic)

    shared = iter(topics)
    with suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            await asyncio.gather(*(work(shared) for _ in range(COUNTS_AT_ONCE)))
    return found
