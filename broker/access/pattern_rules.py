"""Applies an operation's `PatternRule` to a request, and words the refusals."""

import re
from collections.abc import Sequence
from dataclasses import replace
from shlex import join, quote
from typing import Final, NamedTuple

from broker.access.operations import RULES
from broker.access.rules import ANY_PATTERN, Resource
from broker.api.internal_topics import QUEUE_SUBSCRIPTION
from broker.api.requests import NotPermitted
from magnetar.abridge import quoted
from magnetar.admin.acl_values import PatternPermission
from tenants.acl_index import DESCRIBE
from tenants.pattern_permissions import WRITE, matches

DEFAULT_EXCHANGE: Final = "amq.default"
"""The name by which patterns match the exchange without a name."""

_SPECIAL: Final = re.compile(r"[\\.^$*+?()\[\]{}|]")


class Required(NamedTuple):
    """One of a permission's three patterns, or ANY_PATTERN, and the name that it must match."""

    kind: str
    name: str = ""


def on_name(operation: str, resource: Resource) -> Required | None:
    """Return what a request for an exchange or a queue requires, or None if no pattern will do."""
    rule = RULES[operation].pattern
    if rule and rule.is_list:
        return Required(ANY_PATTERN)
    kind = resource.pattern_kind or (rule.on_name if rule else None)
    return Required(kind, resource.routing_name) if kind and resource.routing_name else None


def on_topic(operation: str, resource: Resource, queue: str) -> Required | None:
    """Like `on_name`, for a request for a queue's topic. Its producers use the default exchange."""
    rule = RULES[operation].pattern
    if rule is None or resource.acl_operation not in ("", DESCRIBE):
        return None
    if rule.on_topic == ANY_PATTERN:
        return Required(ANY_PATTERN)
    if rule.on_topic == WRITE:
        return Required(WRITE, DEFAULT_EXCHANGE)
    if rule.on_topic and resource.subscription == QUEUE_SUBSCRIPTION:
        return Required(rule.on_topic, queue)
    return None


def decide(
    role: str, required: Required, held: Sequence[PatternPermission], where: Resource
) -> PatternPermission | NotPermitted:
    """Return the first of a caller's permissions that meets the requirement, or the refusal."""
    if required.kind == ANY_PATTERN:
        return held[0]
    for permission in held:
        if matches(getattr(permission, required.kind), required.name):
            return permission
    return _refusal(role, required, held[0], where)


def _refusal(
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
