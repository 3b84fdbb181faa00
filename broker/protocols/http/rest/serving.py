"""Matches a request to its route, parses it, runs the handler and encodes the response."""

import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from http import HTTPStatus
from itertools import chain
from typing import Any, Final
from urllib.parse import unquote

from aiohttp import web
from pydantic import TypeAdapter

from broker.access.rules import Resource
from broker.api.requests import Principal
from broker.protocols.handler import HandlerContext
from broker.protocols.http.credentials import principal_of
from broker.protocols.http.rest.fields import ANY_VALUE, Defaults, Intent, check_fields
from broker.protocols.http.rest.paging import Listed
from broker.protocols.http.rest.path_parts import parsed_path, path_pattern, resource_of, topic_of
from broker.protocols.http.rest.refusals import no_route, refusal
from broker.protocols.http.rest.results import adapter_for, validated
from broker.protocols.http.rest.route import JSON, Call, MessagingCall, Route
from broker.protocols.http.rest.routes import ROUTES
from broker.service.administration import operations as ops
from broker.service.administration.limits import REQUEST_ITEMS
from broker.service.administration.requests import AuditEntry
from broker.service.gateway.gateway import Gateway, GatewayRequest
from magnetar.errors import MessageTooLarge, NotOwner
from serverlib.json_values import has_more_values

BODY_TYPES: Final = "application/json, or leave the header Content-Type out"
MESSAGING_ITEMS: Final = 100_000
"""The max number of JSON values in a request of the gateway, such as messages and properties."""
NO_BODIES: Final = (b"", b"{}", b"[]", b'""', b"null")
PULSAR_PARAMETERS: Final[Defaults] = {
    **dict.fromkeys(
        ("authoritative", "compareTopicPartitions", "deleteSchema", "force"), ANY_VALUE
    ),
    **dict.fromkeys(("createLocalTopicOnly", "isGlobal", "updateLocalTopicOnly"), ("false",)),
    "messageTTL": ("0",),
}
"""Query parameters that Pulsar's clients send, with the values that are safe to ignore."""

_BARE_TEXT: Final = re.compile(r"(?!(?:true|false|null)\Z)[A-Za-z][\w.:=-]*")


class _Endpoint:
    """A route with the codecs for its request and response bodies, built on first use."""

    def __init__(self, route: Route) -> None:
        self.route = route

    @cached_property
    def _body(self) -> TypeAdapter[Any] | None:
        return None if self.route.body is None else adapter_for(self.route.body)

    @cached_property
    def _response_type(self) -> TypeAdapter[Any] | None:
        return None if self.route.response is None else adapter_for(self.route.response)

    async def call(
        self, request: web.Request, parts: Mapping[str, str], context: HandlerContext | None
    ) -> web.StreamResponse:
        if context is None:
            raise NotOwner("this broker is starting; try again, or use another broker")
        route = self.route
        principal = await principal_of(context.broker.access, request)
        if route.is_messaging:
            return await self._call_gateway(request, parts, principal, context.gateway)
        parser = _RequestParser(request, parts, principal, route, self._body)
        async with context.administration.request(
            principal, route.operation, parser.resource, audit=parser.read_and_describe
        ) as api:
            call = Call(principal, api, context.broker, parser.path, parser.query, parser.body)
            return await self._respond(call)

    async def _call_gateway(
        self, request: web.Request, parts: Mapping[str, str], principal: Principal, gateway: Gateway
    ) -> web.StreamResponse:
        route, path = self.route, parsed_path(parts)
        async with gateway.request(
            principal, route.operation.name, topic_of(path), path.get("subscription", "")
        ) as authorized:
            query = _parsed_query(request, route)
            body = await self._messaging_body(request, gateway, authorized)
            return await self._respond(
                MessagingCall(authorized, query, body, partial(_is_disconnected, request))
            )

    async def _messaging_body(
        self, request: web.Request, gateway: Gateway, authorized: GatewayRequest
    ) -> object:
        # aiohttp would accept a truncated compressed body, and return the part that it can read.
        if request.headers.get("Content-Encoding", "identity").lower() != "identity":
            raise web.HTTPUnsupportedMediaType(
                text="compressed bodies are not supported; send no header Content-Encoding"
            )
        max_bytes = gateway.limits.max_body_bytes
        size_bytes = (request.content_length or max_bytes) if request.body_exists else 0
        with suppress(web.HTTPRequestEntityTooLarge):
            if size_bytes <= max_bytes:
                if self.route.operation == ops.PUBLISHING and request.content_length:
                    await authorized.reserve(size_bytes, is_read=False)
                with gateway.reading(authorized.resource.tenant, size_bytes):
                    sized = request.clone(client_max_size=max_bytes + 1)
                    return await _parsed_body(sized, self.route, self._body, MESSAGING_ITEMS)
        raise MessageTooLarge(
            f"the body has over {max_bytes:,} bytes (setting gateway.max_body_bytes); send fewer or"
            " smaller messages"
        )

    async def _respond(self, call: Any) -> web.StreamResponse:
        return _response(self.route, self._response_type, await self.route.handler(call))


def _is_disconnected(request: web.Request) -> bool:
    return request.transport is None or request.transport.is_closing()


class _RequestParser:
    """Parses a request in two steps, so that unauthorized requests cause little work.

    The first step parses only what authorization needs. The second step runs after authorization,
    and parses the rest.
    """

    def __init__(
        self,
        request: web.Request,
        parts: Mapping[str, str],
        principal: Principal,
        route: Route,
        body_type: TypeAdapter[Any] | None,
    ) -> None:
        self._request = request
        self._parts = parts
        self._principal = principal
        self._route = route
        self._body_type = body_type
        self._is_read = False
        self.path: Mapping[str, Any] = {}
        self.query: object = None
        self.body: object = None

    async def resource(self) -> Resource:
        """Return the resource that the request targets, parsing only what authorization needs."""
        self.path = parsed_path(self._parts)
        resource = resource_of(self.path)
        # Never read the body of an unauthenticated client before it is authorized.
        if self._route.subscription is None or self._principal.problem:
            return resource
        await self._read()
        return replace(resource, subscription=self._route.subscription(self.query, self.body))

    async def read_and_describe(self) -> AuditEntry | None:
        """Parse the rest of the request, and return its audit entry, if it has one."""
        await self._read()
        route = self._route
        if not route.operation.is_audited:
            return None
        return AuditEntry(f"{route.method} {self._request.rel_url}", self._audited_body())

    async def _read(self) -> None:
        if not self._is_read:
            self.query = _parsed_query(self._request, self._route)
            self.body = await _parsed_body(self._request, self._route, self._body_type)
            self._is_read = True

    def _audited_body(self) -> str:
        """Return the parsed body as JSON, without unknown fields and secrets."""
        if self._body_type is None or self.body is None:
            return ""
        return self._body_type.dump_json(
            self.body, by_alias=True, exclude_unset=True, warnings=False
        ).decode()


class Router:
    """Finds the route of a request, and converts every error to an HTTP error response."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._endpoints = [(path_pattern(route.path), _Endpoint(route)) for route in routes]

    async def handle(
        self, request: web.Request, context: HandlerContext | None
    ) -> web.StreamResponse:
        """Serve one request. `context` is None while the broker is starting."""
        allowed, path = set(), request.rel_url.raw_path
        if request.method == "GET":  # in a change, a final slash may mean an empty name
            path = path.removesuffix("/")
        for pattern, endpoint in self._endpoints:
            if match := pattern.fullmatch(path):
                if endpoint.route.method == request.method:
                    try:
                        return await endpoint.call(request, match.groupdict(), context)
                    except Exception as error:
                        return refusal(error, endpoint.route)
                allowed.add(endpoint.route.method)
        return no_route(request.method, path, allowed)


ROUTER: Final = Router(chain.from_iterable(ROUTES.values()))


def _parsed_query(request: web.Request, route: Route) -> object:
    """Parse and validate the query parameters. Raises ValidationError or HTTPException."""
    try:
        unquote(request.rel_url.raw_query_string, errors="strict")
    except UnicodeDecodeError:
        raise web.HTTPBadRequest(text="the query must be percent-encoded UTF-8") from None
    given = dict(request.query)
    if route.is_messaging and route.query is None and given:
        raise web.HTTPBadRequest(
            text=f"{next(iter(given))[:80]} is unknown in the query; send options in the JSON body"
        )
    intent = Intent.READ if route.method == "GET" else Intent.CHANGE
    for name, value in request.query.items():
        if value != given[name] and intent is Intent.CHANGE:
            raise web.HTTPBadRequest(text=f"{name[:80]} is given twice; give one value")
    known = () if route.query is None else route.query.field_names()
    check_fields(given, known, PULSAR_PARAMETERS, intent)
    return None if route.query is None else route.query.model_validate(given)


async def _parsed_body(
    request: web.Request,
    route: Route,
    expected: TypeAdapter[Any] | None,
    max_items: int = REQUEST_ITEMS,
) -> object:
    """Read and validate the request body. An empty body is treated as JSON null.

    Raises ValidationError or HTTPException.
    """
    if request.method == "GET":
        return None
    try:
        content = await request.read()
    except (web.RequestPayloadError, ConnectionResetError) as error:
        raise web.HTTPBadRequest(text=f"the body cannot be read: {error}") from None
    if route.body is bytes:
        return content
    if expected is None:
        if content.strip() not in NO_BODIES:
            raise web.HTTPBadRequest(text="this call takes no body; /docs shows its parameters")
        return None
    if not content.strip():
        return expected.validate_python(None)
    kind = request.content_type if "Content-Type" in request.headers else JSON
    if kind != JSON and not kind.endswith("+json"):
        raise web.HTTPUnsupportedMediaType(
            text=f"unsupported content type {kind}; send {BODY_TYPES}"
        )
    try:
        text = content.decode(json.detect_encoding(content))
    except UnicodeDecodeError as error:
        raise web.HTTPBadRequest(text=f"the body is not valid UTF-8: {error}") from None
    if route.body is str and _BARE_TEXT.fullmatch(text):  # Pulsar's Java client does not quote it
        return text
    if has_more_values(text, max_items):
        raise web.HTTPBadRequest(text=f"the body has more than {max_items:,} values; send fewer")
    return expected.validate_json(text, context=Intent.CHANGE)


def _response(
    route: Route, response: TypeAdapter[Any] | None, result: object
) -> web.StreamResponse:
    if isinstance(result, web.StreamResponse):
        return result
    if response is None or result is None:
        return web.Response(status=HTTPStatus.NO_CONTENT)
    if route.media != JSON:
        return web.Response(text=str(result), content_type=route.media)
    headers = {}
    if isinstance(result, Listed):
        result, link = result
        headers = {"Link": link} if link else {}
    result = validated(response, result)
    # Warnings are off, because handlers may return a tuple for a list.
    body = response.dump_json(result, by_alias=True, exclude_none=True, warnings=False)
    return web.Response(body=body, content_type=JSON, headers=headers)
