"""Writes refused requests to the audit log, and keeps the latest refusals for operators to list."""

import json
import logging
from base64 import urlsafe_b64decode
from dataclasses import dataclass, replace
from typing import Final

from cachetools import FIFOCache, TTLCache

from broker.access.audit import printable
from broker.access.rules import Resource
from broker.api.requests import NotPermitted, Principal, TooManyConnections
from magnetar.admin.access_values import AccessQuestion
from magnetar.admin.values import Refusal
from magnetar.errors import MagnetarError, Unauthorized
from magnetar.identity import Credentials
from magnetar.runtime.clock import Clock
from tenants.roles import split_role

LOG_INTERVAL_S: Final = 60.0
"""The minimum time between two log lines for the same refusal.

It applies to limits of connections, and when access control logs violations instead of refusing.
"""
MAX_KEPT: Final = 1_000
SERIES_MS: Final = 300_000
"""The longest time between two refusals of one series. Clients back off for up to minutes."""
MAX_COMMAND_CHARACTERS: Final = 2_000
LOGIN: Final = "cluster.get"
CREDENTIALS: Final = "credentials"
UNKNOWN_USER: Final = "unknown_user"
PERMISSION: Final = "permission"
NAMESPACE: Final = "namespace"
LIMIT: Final = "limit"

_log = logging.getLogger("audit")


@dataclass(frozen=True, slots=True)
class RefusedRequest:
    """A refusal, with what is needed to decide its request again."""

    refusal: Refusal
    principal: Principal
    """The caller without its credentials."""
    resource: Resource
    in_series: int
    """How often it was refused since the last pause of `SERIES_MS`."""
    pause_ms: int
    """The time between the last two refusals of the series."""


class Refusals:
    """The most recent refusals, with one entry per user, host, protocol and request."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._latest = FIFOCache[str, RefusedRequest](MAX_KEPT)
        self._logged = TTLCache[str, None](MAX_KEPT, LOG_INTERVAL_S, clock.monotonic_s)

    def add(
        self,
        principal: Principal,
        operation: str,
        resource: Resource,
        error: MagnetarError,
        enforced: bool = True,
        question: AccessQuestion | None = None,
    ) -> None:
        """Record a refusal. `question` is for a request that `resource` does not describe."""
        (tenant, name), client = principal.claimed, principal.client
        new = Refusal(
            role=printable(principal.role),
            host=principal.host,
            operation=operation,
            resource=printable(resource),
            reason=printable(error),
            count=1,
            last_time_ms=self._clock.wall_ms(),
            protocol="" if client is None else client.protocol,
            tenant=printable(principal.tenant or tenant or resource.tenant),
            user=printable(principal.role or name),
            cause=_cause_of(error),
            command=command_of(error),
            question=question,
            enforced=enforced,
        )
        detail = printable((resource.subscription, resource.transactional_id))
        case = repr(
            (
                new.user,
                new.host,
                new.protocol,
                new.tenant,
                operation,
                new.resource,
                new.cause,
                detail,
            )
        )
        in_series, pause_ms = 1, 0
        if earlier := self._latest.pop(case, None):
            new = replace(new, count=earlier.refusal.count + 1)
            if (since_ms := new.last_time_ms - earlier.refusal.last_time_ms) <= SERIES_MS:
                in_series, pause_ms = earlier.in_series + 1, since_ms
        caller = Principal(principal.peer, principal.role, groups=principal.groups)
        self._latest[case] = RefusedRequest(new, caller, _bounded(resource), in_series, pause_ms)
        if (enforced and new.cause != LIMIT) or case not in self._logged:
            self._logged[case] = None
            _log.warning(
                "%s on %s by %s: %s: %s",
                operation,
                new.resource,
                printable(principal),
                "refused" if enforced else "would be refused",
                new.reason,
            )

    def latest(self) -> tuple[Refusal, ...]:
        return tuple(one.refusal for one in self._latest.values())

    def requests(self) -> tuple[RefusedRequest, ...]:
        """Return the refused requests, oldest first."""
        return tuple(self._latest.values())


def command_of(error: MagnetarError) -> str:
    """Return the first command that leads to a missing permission, or "" if there is none."""
    commands = error.commands if isinstance(error, NotPermitted) else ()
    return next((one for one in commands if len(one) <= MAX_COMMAND_CHARACTERS), "")


def claim_of(credentials: Credentials | None, tenant: str) -> tuple[str, str]:
    """Return the tenant and the user that rejected credentials name, for `Principal.claimed`."""
    if credentials is None:
        return tenant, ""
    if credentials.username:
        return claim_of_name(credentials.username, tenant)
    try:
        name = json.loads(urlsafe_b64decode(credentials.token.split(".")[1] + "=="))["sub"]
    except LookupError, TypeError, ValueError, RecursionError:
        return tenant, ""
    return (split_role(name)[0] or tenant, name) if isinstance(name, str) else (tenant, "")


def claim_of_name(name: str, tenant: str) -> tuple[str, str]:
    """Like `claim_of`, for a login name, which may be TENANT/NAME."""
    return name.rpartition("/")[0] or tenant, name


def _cause_of(error: MagnetarError) -> str:
    if isinstance(error, TooManyConnections):
        return LIMIT
    if isinstance(error, NotPermitted):
        return PERMISSION
    return CREDENTIALS if isinstance(error, Unauthorized) else NAMESPACE


def _bounded(resource: Resource) -> Resource:
    """Cut the names that no rule has limited yet, because a refused client chooses them."""
    size, group, transactional_id = (
        MAX_COMMAND_CHARACTERS,
        resource.group,
        resource.transactional_id,
    )
    return replace(
        resource,
        tenant=resource.tenant[:size],
        namespace=resource.namespace[:size],
        subscription=resource.subscription[:size],
        group=group and group[:size],
        transactional_id=transactional_id and transactional_id[:size],
    )
