"""Writes refused requests to the audit log, and keeps the latest refusals for operators to list."""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import Final

from broker.access.audit import printable
from broker.access.rules import Resource
from broker.api.requests import Principal
from magnetar.admin.values import Refusal
from magnetar.runtime.clock import Clock
from magnetar.runtime.recent import Recent

LOG_INTERVAL_S: Final = 60.0
"""The minimum time between two log lines for the same violation.

It applies when access control logs violations instead of refusing the requests.
"""
MAX_KEPT: Final = 1_000

_log = logging.getLogger("audit")


class Refusals:
    """The most recent refusals, with one entry per role, host, operation and resource."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._latest: dict[str, Refusal] = {}
        self._logged = Recent(clock, LOG_INTERVAL_S, MAX_KEPT)

    def add(
        self, principal: Principal, operation: str, resource: Resource, reason: str, enforced: bool
    ) -> None:
        new = Refusal(
            printable(principal.role),
            principal.host,
            operation,
            printable(resource),
            printable(reason),
            1,
            self._clock.wall_ms(),
        )
        case = repr((new.role, new.host, operation, new.resource))
        if earlier := self._latest.pop(case, None):
            new = replace(new, count=earlier.count + 1)
        self._latest[case] = new
        if len(self._latest) > MAX_KEPT:
            del self._latest[next(iter(self._latest))]
        if enforced or case not in self._logged:
            self._logged.add(case)
            _log.warning(
                "%s on %s by %s: %s: %s",
                operation,
                new.resource,
                printable(principal),
                "refused" if enforced else "would be refused",
                new.reason,
            )

    def latest(self) -> tuple[Refusal, ...]:
        return tuple(self._latest.values())
