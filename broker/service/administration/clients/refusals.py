"""Describes this broker's refusals, and selects those that still keep a client from working."""

from contextlib import suppress
from dataclasses import replace
from typing import Final

from broker.access.connections import CONNECTIONS_PER_TURN
from broker.access.context import require_principal
from broker.access.providers import WRONG_PASSWORD
from broker.access.refusals import (
    CREDENTIALS,
    LOGIN,
    PERMISSION,
    UNKNOWN_USER,
    RefusedRequest,
    command_of,
)
from broker.access.rules import CONSUME, LOOKUP, PRODUCE, Resource
from broker.api.requests import NotPermitted
from broker.service.administration.clients.explanation import decide_question
from broker.service.administration.clients.questions import question_of
from broker.service.broker import Broker
from magnetar.admin.values import Refusal
from magnetar.errors import MagnetarError, Unauthorized
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import DEFAULT_TENANT
from metadata.brokers import HTTP, MQTT
from tenants.roles import tenant_role

LIST_REFUSALS: Final = "access.refusals"
RECENT_MS: Final = 60_000
"""The age up to which a refusal is a symptom, in addition to the client's pauses between tries."""
REPEATED: Final = 3
"""The length from which a series is a symptom. To publish or consume, one refusal is enough."""
MAX_SYMPTOMS: Final = 200


async def described(broker: Broker, request: RefusedRequest) -> Refusal:
    """Add what a refused client is not told, such as whether its user exists."""
    refusal, resource = request.refusal, request.resource
    question = refusal.question or question_of(refusal.operation, resource)
    is_about_user = refusal.cause == PERMISSION and resource.tenant == refusal.tenant
    refusal = replace(
        refusal, broker_id=broker.settings.broker_id, question=question if is_about_user else None
    )
    if refusal.reason == WRONG_PASSWORD and refusal.user:
        with suppress(MagnetarError):
            users = await broker.access.find_users(refusal.user, refusal.tenant or DEFAULT_TENANT)
            if not users:
                return replace(refusal, cause=UNKNOWN_USER)
            user = users[-1]
            if user.tenant and user.tenant == refusal.tenant:
                return replace(refusal, user=tenant_role(user.tenant, user.name))
    return refusal


async def current_refusals(broker: Broker, topic: str) -> tuple[Refusal, ...]:
    """Return the refusals that are symptoms, of the tenants that the caller administers."""
    principal, now_ms = require_principal(), broker.clock.wall_ms()
    visible: dict[str, bool] = {}
    found = []
    for request in reversed(broker.access.refusals.requests()):
        refusal = request.refusal
        if topic not in ("", refusal.resource) or not _is_symptom(request, now_ms):
            continue
        if (tenant := refusal.tenant) not in visible:
            visible[tenant] = await broker.access.allows(principal, LIST_REFUSALS, Resource(tenant))
        if visible[tenant] and (current := await _decided_again(broker, request)) is not None:
            found.append(await described(broker, replace(request, refusal=current)))
        if len(found) >= MAX_SYMPTOMS:
            break
    logins = await _latest_logins(broker) if any(map(_is_at_login, found)) else {}
    return tuple(
        one
        for one in found
        if not _is_at_login(one)
        or logins.get((one.user, one.host, one.protocol), 0) <= one.last_time_ms
    )


def _is_at_login(refusal: Refusal) -> bool:
    """An MQTT client needs a permission to connect."""
    return refusal.cause != PERMISSION or (refusal.protocol, refusal.operation) == (MQTT, LOOKUP)


def _is_symptom(request: RefusedRequest, now_ms: int) -> bool:
    refusal = request.refusal
    if now_ms - refusal.last_time_ms > RECENT_MS + 2 * request.pause_ms or is_visit(refusal):
        return False
    return refusal.operation in (LOOKUP, PRODUCE, CONSUME) or request.in_series >= REPEATED


def is_visit(refusal: Refusal) -> bool:
    """Return whether it may be a browser, which asks without credentials before signing in."""
    is_anonymous = (refusal.protocol, refusal.cause, refusal.user) == (HTTP, CREDENTIALS, "")
    return is_anonymous and refusal.operation == LOGIN


async def _decided_again(broker: Broker, request: RefusedRequest) -> Refusal | None:
    """Return the refusal with a command for the present grants, or None if they allow it now."""
    refusal, principal = request.refusal, request.principal
    if refusal.cause != PERMISSION:
        return refusal
    try:
        if refusal.question is None:
            found = [await broker.access.decide(principal, refusal.operation, request.resource)]
        else:
            found = [one for _, one in await decide_question(broker, principal, refusal.question)]
    except MagnetarError:
        return refusal
    error = next((one for one in found if isinstance(one, Unauthorized)), None)
    if isinstance(error, NotPermitted) and refusal.command and not _is_at_login(refusal):
        return replace(refusal, command=command_of(error))
    return None if error is None else refusal


async def _latest_logins(broker: Broker) -> dict[tuple[str, str, str], int]:
    """Return when each user last connected from each host, by the names that it may have given."""
    found: dict[tuple[str, str, str], int] = {}
    for number, one in enumerate([*broker.connections.all()], 1):
        if one.login is not None:
            principal = one.login.principal
            for name in (principal.role, principal.name, f"{principal.tenant}/{principal.name}"):
                found[name, one.address.host, one.protocol] = one.since_ms
        if not number % CONNECTIONS_PER_TURN:
            await yield_to_loop()
    return found
