"""Finds the tenants that have reached a limit. A topic's own findings name the rate limits."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from broker.service.doctor.findings import CRITICAL, WARNING, Code, magnetar
from magnetar.admin.inspection_values import Finding
from magnetar.admin.values import TenantLimits

_ADVICE: Final = {
    "max_storage_bytes": (
        CRITICAL,
        "its messages are refused",
        "consume messages, shorten their retention, delete topics",
    ),
    "max_topics": (WARNING, "it cannot create topics, queues or partitions", "delete topics"),
    "max_users": (WARNING, "it cannot create users", "delete users"),
}


def of_tenant(tenant: str, limits: TenantLimits, used: Mapping[str, int]) -> Iterator[Finding]:
    """Yield a finding for each limit that is reached. `used` has the usage by the limit's name."""
    for name, amount in used.items():
        if 0 < (limit := getattr(limits, name)) <= amount:
            severity, effect, remedy = _ADVICE[name]
            yield Finding(
                severity,
                Code.TENANT_LIMIT,
                f"tenant {tenant} has reached its limit {name}: it uses {amount:,} of {limit:,}",
                effect,
                f"{remedy}, or raise the limit",
                magnetar("admin tenants set-limits", tenant, f"{name}={2 * amount}"),
            )
