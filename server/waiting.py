"""Waits at startup until a server can join the cluster, and serves health checks meanwhile."""

import logging
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Final

from aiohttp import web

from magnetar.errors import ConnectionFailed, ConnectionLoss, SessionExpired
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Address
from metadata.minimum_level import why_too_old
from metadata.store import MetadataStore
from serverlib.http_server import open_admin_port
from serverlib.runtime.tls import Tls

RETRY_S: Final = 0.5
REMINDER_S: Final = 30.0
"""The time between two warnings about old servers."""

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

    Only an unreachable server causes a retry. Errors such as a refused login propagate. The block
    also waits for servers below the minimum format level to leave. That is no error, because a
    registration outlives a crash. During the wait, health checks are served on `admin_listen`. That
    port is released before the block begins.
    """
    reason = "waiting for the metadata store: connecting"

    async def respond(request: web.Request) -> web.Response:
        if request.path == "/healthz":
            return web.Response(text="ok\n")
        return web.Response(text=f"not ready: {reason}\n", status=503)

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
                    reason = f"waiting for the metadata store: {error}"
                _log.warning("%s", reason)
                await clock.sleep(RETRY_S)
            remind_at_s = clock.monotonic_s()
            while reason := await _why_not_join(store, clock):
                if clock.monotonic_s() >= remind_at_s:
                    remind_at_s = clock.monotonic_s() + REMINDER_S
                    _log.warning("%s", reason)
                await clock.sleep(RETRY_S)
        finally:
            await runner.cleanup()
        yield store


async def _why_not_join(store: MetadataStore, clock: Clock) -> str:
    try:
        reason = await why_too_old(store, clock)
    except (ConnectionLoss, SessionExpired) as error:
        return f"waiting for the metadata store: {error}"
    return reason and f"waiting to join the cluster: {reason}"
