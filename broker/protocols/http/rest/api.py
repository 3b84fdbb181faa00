"""Adds the REST API to the broker's HTTP server.

Importing pydantic and building the routes is slow. Both steps therefore run in a thread when the
first request arrives, so that they delay neither the broker's start nor message traffic.
"""

import asyncio
from collections.abc import Callable
from http import HTTPStatus
from importlib.resources import files
from typing import TYPE_CHECKING

from aiohttp import web

from broker.protocols.handler import HandlerContext
from broker.protocols.http.credentials import MESSAGING, REST

if TYPE_CHECKING:
    from broker.protocols.http.rest.serving import Router


class RestApi:
    """Serves all REST routes.

    `context` is a function that returns the `HandlerContext`, or None while the broker is starting.
    """

    def __init__(self, context: Callable[[], HandlerContext | None]) -> None:
        self._context = context
        self._router: Router | None = None
        self._loading = asyncio.Lock()
        self.calls = 0
        self.failed_calls = 0

    def add_to(self, application: web.Application) -> None:
        """Add the API and its documentation pages to the application."""
        for prefix in REST:
            application.router.add_route("*", prefix + r"{rest:[\s\S]*}", self._call)
        application.router.add_get("/openapi.json", self._documentation)
        application.router.add_get("/docs", _page)

    async def _call(self, request: web.Request) -> web.StreamResponse:
        is_admin = not request.path.startswith(MESSAGING)  # the gateway counts the others
        self.calls += is_admin
        if self._router is None:
            async with self._loading:
                self._router = await asyncio.to_thread(_load_router)
        response = await self._router.handle(request, self._context())
        self.failed_calls += is_admin and response.status >= HTTPStatus.BAD_REQUEST
        return response

    async def _documentation(self, _: web.Request) -> web.Response:
        """Describe the REST API in OpenAPI format, for code generators."""
        async with self._loading:
            return web.json_response(text=await asyncio.to_thread(_load_document))


def _load_router() -> Router:
    from broker.protocols.http.rest.serving import ROUTER

    return ROUTER


def _load_document() -> str:
    from broker.protocols.http.rest.openapi import document_text

    return document_text()


async def _page(_: web.Request) -> web.Response:
    """Browse and try all administration calls.

    The page reads /openapi.json.
    """
    text = files(__package__).joinpath("docs.html").read_text("utf-8")
    return web.Response(text=text, content_type="text/html")
