"""Finds the tenants that have reached a limit."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from broker.access.refusals import LIMIT
from broker.service.doctor.findings import (
    CRITICAL,
    TENANT_LIMIT_PATTERN,
    WARNING,
    FindingCode,
    magnetar,
)
from magnetar.admin.inspection_values import Finding, Subject
from magnetar.admin.values import Refusal, TenantLimits

_SLOW_PRODUCERS: Final = (WARNING, "its producers wait", "publish less")
_SLOW_CONSUMERS: Final = (WARNING, "its consumers wait, and backlogs grow", "consume less")
_ADVICE: Final = {
    "max_storage_bytes": (
        CRITICAL,
        "its messages are refused",
        "consume messages, shorten their retention, delete topics",
    ),
    "max_topics": (WARNING, "it cannot create topics, queues or partitions", "delete topics"),
    "max_users": (WARNING, "it cannot create users", "delete users"),
    "max_connections": (WARNING, "its further clients are refused", "close connections"),
    "publish_rate_messages": _SLOW_PRODUCERS,
    "publish_rate_bytes": _SLOW_PRODUCERS,
    "dispatch_rate_messages": _SLOW_CONSUMERS,
    "dispatch_rate_bytes": _SLOW_CONSUMERS,
}


def of_tenant(tenant: str, limits: TenantLimits, used: Mapping[str, int]) -> Iterator[Finding]:
    """Yield a finding for each limit that is reached. `used` has the usage by the limit's name."""
    for name, amount in used.items():
        if 0 < (limit := getattr(limits, name)) <= amount:
            yield reached(tenant, name, f"it uses {amount:,} of {limit:,}", 2 * amount)


def reached(tenant: str, name: str, usage: str, raised: int) -> Finding:
    """Return the finding for one limit, with the command that changes it to `raised`."""
    severity, effect, remedy = _ADVICE[name]
    return Finding(
        severity,
        FindingCode.TENANT_LIMIT,
        f"{_has_reached(tenant, name)}{usage}",
        effect,
        f"{remedy}, or let a superuser raise the limit",
        magnetar("admin tenants set-limits", tenant, f"{name}={raised}"),
        subject=Subject("tenant", "", tenant),
    )


def _has_reached(tenant: str, name: str) -> str:
    return f"tenant {tenant} has reached its limit {name}: "


def without_throttled(findings: Iterable[Finding]) -> list[Finding]:
    """Leave out the topics and subscriptions that only a tenant's reported limit slows down."""
    found = list(findings)
    causes = [one.problem for one in found if one.code == FindingCode.TENANT_LIMIT]

    def is_effect(one: Finding) -> bool:
        return (
            one.code == FindingCode.RATE_LIMITED
            and "(policy " not in one.problem
            and any(
                cause.startswith(_has_reached(*named))
                for named in TENANT_LIMIT_PATTERN.findall(one.problem)
                for cause in causes
            )
        )

    return [one for one in found if not is_effect(one)]


def explains(findings: Iterable[Finding], refusal: Refusal) -> bool:
    """Return whether a tenant's reported limit of connections is the cause of a refusal."""
    start = _has_reached(refusal.tenant, "max_connections")
    return refusal.cause == LIMIT and any(one.problem.startswith(start) for one in findings)
