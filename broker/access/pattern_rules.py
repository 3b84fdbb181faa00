"""The pattern that each operation requires, as in RabbitMQ's table of permissions."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from shlex import join, quote
from typing import Final, NamedTuple

from broker.access.rules import CONSUME, GET_SCHEMA, LOOKUP, PRODUCE, STATS, Resource
from broker.api.internal_topics import QUEUE_SUBSCRIPTION
from broker.api.requests import NotPermitted
from magnetar.abridge import quoted
from magnetar.admin.acl_values import PatternPermission
from tenants.acl_index import DESCRIBE
from tenants.pattern_permissions import CONFIGURE, READ, WRITE, matches

DEFAULT_EXCHANGE: Final = "amq.default"
"""The name by which patterns match the exchange without a name."""
ANY_PATTERN: Final = "any"
"""It is enough to have a pattern permission in the namespace, even one that matches nothing."""
LIST: Final = "exchanges.list"

_SPECIAL: Final = re.compile(r"[\\.^$*+?()\[\]{}|]")
_ON_NAMES: Final[Mapping[str, str]] = {
    "exchanges.get": ANY_PATTERN,
    "queues.get": ANY_PATTERN,
    "exchanges.declare": CONFIGURE,
    "exchanges.delete": CONFIGURE,
    "queues.declare": CONFIGURE,
    "queues.delete": CONFIGURE,
    PRODUCE: WRITE,
    "exchanges.bind": READ,
    "queues.purge": READ,
    CONSUME: READ,
}
_DESCRIBING: Final = frozenset({LOOKUP, STATS, GET_SCHEMA, "topics.get", "schemas.check"})
_READING: Final = frozenset(
    {CONSUME, "subscriptions.peek", "subscriptions.stats", "subscriptions.clear_backlog"}
)


class Required(NamedTuple):
    """One of a permission's three patterns, or ANY_PATTERN, and the name that it must match."""

    kind: str
    name: str = ""

    def is_met_by(self, permissions: Iterable[PatternPermission]) -> bool:
        return any(
            self.kind == ANY_PATTERN or matches(getattr(one, self.kind), self.name)
            for one in permissions
        )


def on_name(operation: str, resource: Resource) -> Required | None:
    """Return what a request for an exchange or a queue requires, or None if no pattern will do."""
    if operation == LIST:
        return Required(ANY_PATTERN)
    kind = resource.pattern_kind or _ON_NAMES.get(operation)
    return Required(kind, resource.routing_name) if kind and resource.routing_name else None


def on_topic(operation: str, resource: Resource, queue: str) -> Required | None:
    """Like `on_name`, for a request for a queue's topic. Its producers use the default exchange."""
    if resource.acl_operation not in ("", DESCRIBE):
        return None
    if operation in _DESCRIBING:
        return Required(ANY_PATTERN)
    if operation == PRODUCE:
        return Required(WRITE, DEFAULT_EXCHANGE)
    if operation in _READING and resource.subscription == QUEUE_SUBSCRIPTION:
        return Required(READ, queue)
    return None


def refusal(
    role: str, required: Required, held: PatternPermission, where: Resource
) -> NotPermitted:
    """Describe the pattern that does not match, and the command that adds the name to it."""
    pattern, name = getattr(held, required.kind), _SPECIAL.sub(r"\\\g<0>", required.name)
    wider = replace(held, **{required.kind: f"{pattern}|^{name}$" if pattern else f"^{name}$"})
    start = f"magnetar admin permissions set-patterns {quote(held.role)}"
    end = f"--namespace {quote(f'{where.tenant}/{where.namespace}')}"
    return NotPermitted.with_remedy(
        f"role {role!r} may not {required.kind} {quoted(required.name)}: its {required.kind}"
        f" pattern is {quoted(pattern)}",
        f"an administrator of the tenant can run: {start} CONFIGURE WRITE READ {end}",
        f"{start} {join((wider.configure, wider.write, wider.read))} {end}",
    )
