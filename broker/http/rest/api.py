"""The REST API's entry in the broker's HTTP server.

Importing pydantic and building the routes is slow. The first request does it, in a thread, so that
messages wait for it neither at the start nor later.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from http import HTTPStatus
from importlib.resources import files
from typing import TYPE_CHECKING

from aiohttp import web

from broker.http.credentials import REST
from broker.protocol_handler import HandlerContext

if TYPE_CHECKING:
    from broker.http.rest.serving import Router


class RestApi:
    """Every route; `context` returns None while the broker starts."""

    def __init__(self, context: Callable[[], HandlerContext | None]) -> None:
        self._context = context
        self._router: Router | None = None
        self._loading = asyncio.Lock()
        self.calls = 0
        self.failed_calls = 0

    def add_to(self, application: web.Application) -> None:
        """With the documentation."""
        for prefix in REST:
            application.router.add_route("*", prefix + r"{rest:[\s\S]*}", self._call)
        application.router.add_get("/openapi.json", self._documentation)
        application.router.add_get("/docs", _page)

    async def _call(self, request: web.Request) -> web.StreamResponse:
        self.calls += 1
        if self._router is None:
            async with self._loading:
                self._router = await asyncio.to_thread(_load_router)
        response = await self._router.handle(request, self._context())
        self.failed_calls += response.status >= HTTPStatus.BAD_REQUEST
        return response

    async def _documentation(self, _: web.Request) -> web.Response:
        """The administration calls in OpenAPI, for code generators."""
        async with self._loading:
            return web.json_response(text=await asyncio.to_thread(_load_document))


def _load_router() -> Router:
    from broker.http.rest.serving import ROUTER

    return ROUTER


def _load_document() -> str:
    from broker.http.rest.openapi import document_text

    return document_text()


async def _page(_: web.Request) -> web.Response:
    """All administration calls, to read and to try.

    The page reads /openapi.json."""
    text = files(__package__).joinpath("docs.html").read_text("utf-8")
    return web.Response(text=text, content_type="text/html")
