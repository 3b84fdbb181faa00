"""Adds the console to the broker's HTTP server.

Importing Jinja2 and compiling the templates is slow. Both steps therefore run in a thread when the
first request arrives.
"""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from aiohttp import web

from broker.protocols.handler import HandlerContext
from broker.protocols.http.credentials import CONSOLE
from metadata.cluster import ClusterKeys

if TYPE_CHECKING:
    from broker.protocols.http.console.serving import Console


class ConsoleMount:
    """`context` returns the `HandlerContext`, or None while the broker is starting."""

    def __init__(self, context: Callable[[], HandlerContext | None], keys: ClusterKeys) -> None:
        self._context = context
        self._keys = keys
        self._console: Console | None = None
        self._loading = asyncio.Lock()

    def add_to(self, application: web.Application) -> None:
        application.router.add_get(CONSOLE, _to_folder)
        application.router.add_route("*", CONSOLE + "/{name:[^/]*}", self._serve)

    async def _serve(self, request: web.Request) -> web.StreamResponse:
        async with self._loading:
            if self._console is None:
                self._console = await asyncio.to_thread(self._load)
        return await self._console.handle(request, self._context())

    def _load(self) -> Console:
        from broker.protocols.http.console.serving import Console

        return Console(self._keys)


async def _to_folder(_: web.Request) -> web.Response:
    """The web console: health, topics, messages and policies."""
    raise web.HTTPFound("console/")
