"""Waits for the metadata store at startup, and serves health checks meanwhile."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Final

from aiohttp import web

from magnetar.errors import ConnectionFailed
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Address
from metadata.store import MetadataStore
from serverlib.http_server import open_admin_port
from serverlib.runtime.tls import Tls

RETRY_S: Final = 0.5

_log = logging.getLogger(__name__)


@asynccontextmanager
async def session_when_available(
    open_session: Callable[[], AbstractAsyncContextManager[MetadataStore]],
    clock: Clock,
    admin_listen: Address | None,
    names: Collection[str] | None,
    tls: Tls | None,
) -> AsyncIterator[MetadataStore]:
    """Open a metadata session for an `async with` block, retrying until a metadata server responds.

    Only an unreachable server causes a retry. Errors such as a refused login propagate. During the
    wait, health checks are served on `admin_listen`. That port is released once the session is
    open.
    """
    reason = "connecting"

    async def respond(request: web.Request) -> web.Response:
        if request.path == "/healthz":
            return web.Response(text="ok\n")
        return web.Response(
            text=f"not ready: waiting for the metadata store: {reason}\n", status=503
        )

    application = web.Application()
    application.router.add_route("*", "/{path:.*}", respond)
    runner = web.AppRunner(application, access_log=None)
    async with AsyncExitStack() as stack:
        try:
            if admin_listen is not None:
                await open_admin_port(runner, admin_listen, names, tls)
            while True:
                try:
                    store = await stack.enter_async_context(open_session())
                    break
                except ConnectionFailed as error:
                    reason = str(error)
                _log.warning("waiting for the metadata store: %s", reason)
                await clock.sleep(RETRY_S)
        finally:
            await runner.cleanup()
        yield store
