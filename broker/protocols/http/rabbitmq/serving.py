"""Matches a request to its route, authorizes it, and converts errors to RabbitMQ's responses."""

import json
import logging
from contextlib import suppress
from http import HTTPStatus
from typing import Final
from urllib.parse import unquote

from aiohttp import BasicAuth, web

from broker.api.request_limits import shortened
from broker.protocols.credentials import password_header
from broker.protocols.handler import HandlerContext
from broker.protocols.http.credentials import RABBITMQ, principal_of
from broker.protocols.http.rabbitmq.bodies import read_object
from broker.protocols.http.rabbitmq.listing import InvalidPage, PageOutOfRange
from broker.protocols.http.rabbitmq.route import Json, ManagementCall, ManagementRoute, Path, Reply
from broker.protocols.http.rabbitmq.routes import ROUTES, UNSUPPORTED
from broker.protocols.http.statuses import allow_header
from broker.service.administration.definitions.values import namespace_of
from broker.service.administration.requests import AuditEntry
from broker.service.health import BrokerHealth
from magnetar.errors import (
    BacklogQuotaExceeded,
    ConsumerBusy,
    InvalidArgument,
    MagnetarError,
    NotOwner,
    NotSupported,
    ResourceExists,
    ResourceInUse,
    ResourceNotFound,
    TopicNotFound,
    TopicTerminated,
    Unauthorized,
)

_NOT_FOUND: Final = "Object Not Found"
_REFUSED: Final = (
    InvalidArgument,
    NotSupported,
    ResourceExists,
    ResourceInUse,
    ConsumerBusy,
    BacklogQuotaExceeded,
    TopicTerminated,
)
_ERRORS: Final = (
    (Unauthorized, HTTPStatus.UNAUTHORIZED, "not_authorised"),  # also for a missing permission
    ((ResourceNotFound, TopicNotFound), HTTPStatus.NOT_FOUND, _NOT_FOUND),
    (InvalidPage, HTTPStatus.BAD_REQUEST, "invalid_pagination_parameters"),
    (PageOutOfRange, HTTPStatus.BAD_REQUEST, "page_out_of_range"),
    (_REFUSED, HTTPStatus.BAD_REQUEST, "bad_request"),
    (MagnetarError, HTTPStatus.SERVICE_UNAVAILABLE, "service_unavailable"),
)
_PATTERNS: Final = [(route, route.path.split("/")) for route in ROUTES]

_log = logging.getLogger(__name__)


async def respond(
    request: web.Request, context: HandlerContext | None, health: BrokerHealth
) -> web.Response:
    """Serve one request. `context` is None while the broker is starting."""
    try:
        if context is None:
            raise NotOwner("this broker is starting; try again, or use another broker")
        result = await _result(request, context, health)
    except Exception as error:
        status, name, reason = _refusal(error)
        return web.json_response(
            {"error": name, "reason": shortened(reason)}, status=status, headers=allow_header(error)
        )
    if not isinstance(result, Reply):
        result = Reply(HTTPStatus.NO_CONTENT if result is None else HTTPStatus.OK, result)
    headers = {"Location": result.location} if result.location else None
    if result.body is None:
        return web.Response(status=result.status, headers=headers)
    # Spring compares the body of the aliveness test as text, so it must have no spaces.
    body = json.dumps(result.body, separators=(",", ":")).encode()
    return web.Response(
        body=body, status=result.status, headers=headers, content_type="application/json"
    )


async def _result(request: web.Request, context: HandlerContext, health: BrokerHealth) -> object:
    route, path = _route_of(request)
    tenant = namespace_of(path.get("vhost", "/")).partition("/")[0]
    principal = await principal_of(context.broker.access, request, _authorization(request), tenant)
    body: Json = {}

    async def read_and_describe() -> AuditEntry | None:
        if route.method == "GET":
            return None
        if route.method != "DELETE" and not route.reads_body:
            body.update(await read_object(request))
        shown = json.dumps(body) if body and route.audits_body else ""
        return AuditEntry(f"{route.method} {request.rel_url}", shortened(shown))

    async with context.administration.request(
        principal, route.operation, route.resource(path, principal), audit=read_and_describe
    ) as api:
        return await route.handler(
            ManagementCall(
                context=context,
                health=health,
                api=api,
                principal=principal,
                path=path,
                query=request.query,
                body=body,
                request=request,
            )
        )


def _authorization(request: web.Request) -> str:
    """Return the header for a password that may be a token, or "" to use the request's own."""
    with suppress(ValueError):
        login = BasicAuth.decode(request.headers.get("Authorization", ""), "utf-8")
        return password_header(login.login, login.password)
    return ""


def _route_of(request: web.Request) -> tuple[ManagementRoute, Path]:
    """Return the route, and the parts of the path by name. A part may contain `%2F`."""
    given = request.rel_url.raw_path.removeprefix(RABBITMQ)
    if request.method == "GET":  # in a change, a final slash may mean an empty name
        given = given.removesuffix("/")
    try:
        parts = [unquote(one, errors="strict") for one in given.split("/")]
    except UnicodeDecodeError:
        raise InvalidArgument("the path must be percent-encoded UTF-8") from None
    allowed = []
    for route, pattern in _PATTERNS:
        pairs = [*zip(pattern, parts, strict=False)]
        if len(pattern) == len(parts) and all(a == b or (a[0] == "{" and b) for a, b in pairs):
            if route.method == request.method:
                return route, {name[1:-1]: one for name, one in pairs if name[0] == "{"}
            allowed.append(route.method)
    if reason := UNSUPPORTED.get(parts[0]) or UNSUPPORTED.get(parts[-1]):
        raise NotSupported(reason)
    if allowed:
        raise web.HTTPMethodNotAllowed(
            request.method, allowed, text=f"{request.method} is not allowed; use {allowed[0]}"
        )
    raise ResourceNotFound("there is no such path; write the virtual host / as %2F")


def _refusal(error: Exception) -> tuple[int, str, str]:
    if isinstance(error, web.HTTPException):
        return error.status, error.reason.lower().replace(" ", "_"), error.text or error.reason
    if isinstance(error, TimeoutError):
        reason = "the call took too long; whether it was done is unknown"
        return HTTPStatus.SERVICE_UNAVAILABLE, "timeout", reason
    for kind, status, name in _ERRORS:
        if isinstance(error, kind):
            return status, name, str(error)
    _log.error("a call of RabbitMQ's management API failed", exc_info=error)
    reason = "the call failed; see the broker's log"
    return HTTPStatus.INTERNAL_SERVER_ERROR, "internal_server_error", reason
