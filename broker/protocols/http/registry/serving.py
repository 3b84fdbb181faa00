"""Matches a request to its route, authorizes it, and converts errors to Confluent's responses."""

import json
import logging
from typing import Any, Final
from urllib.parse import unquote

from aiohttp import web

from broker.access.rules import FIND_SCHEMA, Resource
from broker.api.request_limits import shortened
from broker.api.requests import NotPermitted, NotServing
from broker.protocols.handler import HandlerContext
from broker.protocols.http.credentials import REGISTRY, principal_of
from broker.protocols.http.registry.call import RegistryCall, parsed_body
from broker.protocols.http.registry.routes import ROUTES, RegistryRoute, Text
from broker.protocols.http.statuses import allow_header
from broker.schemas.confluent.errors import Missing, Refused, RegistryCode
from broker.schemas.confluent.names import checked_subject, resource_of
from broker.service.administration import operations as ops
from broker.service.administration.requests import AuditEntry
from magnetar.errors import (
    IncompatibleSchema,
    InvalidArgument,
    InvalidTopicName,
    MagnetarError,
    NotOwner,
    ResourceNotFound,
    TopicNotFound,
    Unauthorized,
)
from magnetar.topic import check_name

MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"
_CODES: Final = (
    (NotPermitted, RegistryCode.FORBIDDEN),
    (Unauthorized, RegistryCode.UNAUTHORIZED),
    (IncompatibleSchema, RegistryCode.INCOMPATIBLE_SCHEMA),
    (InvalidTopicName | ResourceNotFound | TopicNotFound, RegistryCode.NOT_FOUND),
    (InvalidArgument, RegistryCode.INVALID_SCHEMA),
    (MagnetarError | NotServing, RegistryCode.STORE_ERROR),
)

_log = logging.getLogger(__name__)


async def respond(request: web.Request, context: HandlerContext | None) -> web.Response:
    """Serve one request. `context` is None while the broker is starting."""
    try:
        if context is None:
            raise NotOwner("this broker is starting; try again, or use another broker")
        result = await _result(request, context)
    except Exception as error:
        code, message = _refusal(error)
        body = {"error_code": code, "message": shortened(message)}
        return web.json_response(
            body, status=int(str(code)[:3]), headers=allow_header(error), content_type=MEDIA_TYPE
        )
    text = result.text if isinstance(result, Text) else json.dumps(result)
    return web.Response(body=text.encode(), content_type=MEDIA_TYPE)


async def _result(request: web.Request, context: HandlerContext) -> object:
    route, path = _route_of(request)
    tenant, namespace = path["tenant"], path["namespace"]
    check_name(tenant, "tenant")
    check_name(namespace, "namespace")
    subject = checked_subject(tenant, namespace, path["subject"]) if "subject" in path else None
    resource = Resource(tenant, namespace) if subject is None else resource_of(subject)
    operation = ops.operation_of(route.operation)
    body: dict[str, Any] = {}

    async def read_and_describe() -> AuditEntry | None:
        if route.method in ("POST", "PUT"):
            body.update(parsed_body(await _content(request)))
        if not operation.is_audited:
            return None
        shown = json.dumps(body) if route.method == "PUT" else ""
        return AuditEntry(f"{route.method} {request.rel_url}", shortened(shown))

    principal = await principal_of(context.broker.access, request)
    async with context.administration.request(
        principal, route.operation, resource, audit=read_and_describe
    ) as api:
        if operation.name != FIND_SCHEMA:  # any role may call those, and must not learn of tenants
            await api.policies.of_namespace(tenant, namespace)
        subjects = api.subjects.of(tenant, namespace)
        return await route.handler(RegistryCall(api, subjects, subject, path, request.query, body))


def _route_of(request: web.Request) -> tuple[RegistryRoute, dict[str, str]]:
    """Return the route, and the parts of the path by name. A subject may contain `%2F`."""
    given = request.rel_url.raw_path.removeprefix(REGISTRY)
    if request.method != "DELETE":  # there, a final slash may mean an empty name
        given = given.removesuffix("/")
    try:
        parts = [unquote(one, errors="strict") for one in given.split("/")]
    except UnicodeDecodeError:
        raise Refused(RegistryCode.BAD_REQUEST, "the path must be percent-encoded UTF-8") from None
    allowed = []
    for route in ROUTES:
        pattern = f"{{tenant}}/{{namespace}}/{route.path}".removesuffix("/").split("/")
        pairs = [*zip(pattern, parts, strict=False)]
        if len(pattern) == len(parts) and all(a == b or a[0] == "{" for a, b in pairs):
            if route.method == request.method:
                return route, {name[1:-1]: one for name, one in pairs if name[0] == "{"}
            allowed.append(route.method)
    if allowed:
        raise web.HTTPMethodNotAllowed(
            request.method,
            allowed,
            text=f"{request.method} is not allowed on this path; use {', '.join(allowed)}",
        )
    raise Missing(
        RegistryCode.NOT_FOUND,
        f"there is no such path; the registry is at {REGISTRY}TENANT/NAMESPACE",
    )


async def _content(request: web.Request) -> bytes:
    # A page of another site can make a browser send a form or text with the user's credentials.
    if not request.content_type.endswith(("/json", "+json", "/octet-stream")):
        raise Refused(
            RegistryCode.UNSUPPORTED_MEDIA_TYPE,
            f"unsupported content type {request.content_type}; send {MEDIA_TYPE}",
        )
    try:
        return await request.read()
    except (web.RequestPayloadError, ConnectionResetError) as error:
        raise Refused(RegistryCode.BAD_REQUEST, f"the body cannot be read: {error}") from None


def _refusal(error: Exception) -> tuple[int, str]:
    if isinstance(error, Refused | Missing):
        return int(error.error_code), str(error)
    if isinstance(error, web.HTTPException):
        return error.status, error.text or error.reason
    if isinstance(error, TimeoutError):
        return int(RegistryCode.TIMEOUT), "the call took too long; whether it was done is unknown"
    for kind, code in _CODES:
        if isinstance(error, kind):
            return int(code), str(error)
    _log.error("a call of the schema registry failed", exc_info=error)
    return 500, "the call failed; see the broker's log"
