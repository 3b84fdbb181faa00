"""Authenticates HTTP requests, and authorizes the pages outside the REST API."""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from aiohttp import web

from broker.access.audit import audited
from broker.access.control import AccessControl
from broker.access.operations import RULES
from broker.access.rules import Need, Resource
from broker.api.requests import NotPermitted, Principal
from magnetar.errors import MagnetarError, Unauthorized

OPERATIONS: Final = {
    "/healthz": "cluster.health",
    "/readyz": "cluster.health",
    "/status.html": "cluster.health",
    "/": "cluster.health",
    "/docs": "cluster.health",
    "/openapi.json": "cluster.health",
    "/metrics": "cluster.metrics",
    "/metrics/": "cluster.metrics",
    "/v1/broker": "cluster.state",
}
"""The operation to authorize for each HTTP page outside the REST API.

Only superusers may open a page that is not listed.
"""
MESSAGING: Final = "/messaging/"
REST: Final = ("/admin/", "/lookup/", MESSAGING)
CONSOLE: Final = "/console"
REGISTRY: Final = "/registry/"
RABBITMQ: Final = "/api/"
"""The handlers below these paths authorize their own requests."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


async def principal_of(
    access: AccessControl, request: web.Request, session: str = "", tenant: str = ""
) -> Principal:
    """Authenticate an HTTP request, and return the caller's principal.

    `session` is the header with which a user has signed in to the console. It replaces the
    request's own header. A plain user name is also sought among the users of `tenant`.

    Raises ConnectionFailed if an authentication provider is unavailable.
    """
    tls = request.get_extra_info("ssl_object")
    return await access.principal(
        request.remote or "",
        session or request.headers.get("Authorization", ""),
        (tls and tls.getpeercert(binary_form=True)) or b"",
        tenant,
    )


def authorize_pages(
    control: Callable[[], AccessControl | None], *, needs_login: bool = True
) -> Any:
    """Return a middleware that checks permissions for the HTTP pages outside the REST API.

    Bookies and the metadata server use this middleware too. `control` is a function that returns
    the access control, or None while a broker is starting. Nobody can log in during the start,
    so with `needs_login`, only the public pages are served then.
    """

    @web.middleware
    async def authorize(request: web.Request, handler: Handler) -> web.StreamResponse:
        resource, access = request.match_info.route.resource, control()
        page = "" if resource is None else resource.canonical
        if not page or page.startswith((*REST, CONSOLE, REGISTRY, RABBITMQ)):
            return await handler(request)
        operation = OPERATIONS.get(page, page)
        rules = RULES.get(operation)
        if rules and rules.need is Need.NOTHING:  # must not depend on a provider
            return await handler(request)
        if access is None:
            if needs_login:
                return web.Response(text="the broker is still starting; try again\n", status=503)
            return await handler(request)
        try:
            principal = await principal_of(access, request)
            await access.check(principal, operation, Resource())
        except Unauthorized as error:
            status = 403 if isinstance(error, NotPermitted) else 401
            return web.Response(text=f"{error}\n", status=status)
        except MagnetarError as error:
            return web.Response(text=f"{error}\n", status=503)
        if request.method in ("GET", "HEAD"):
            return await handler(request)
        with audited(principal, f"{request.method} {page}"):
            return await handler(request)

    return authorize


async def add_challenges(request: web.Request, response: web.StreamResponse) -> None:
    """Add `WWW-Authenticate` headers to a 401 response, as an `on_response_prepare` hook.

    Some clients send their password only after they have received one of these headers.
    """
    if response.status == 401:
        response.headers["WWW-Authenticate"] = 'Bearer realm="magnetar"'
        if "X-Requested-With" not in request.headers:  # /docs wants the reason, not a login dialog
            response.headers.add("WWW-Authenticate", 'Basic realm="magnetar", charset="UTF-8"')
