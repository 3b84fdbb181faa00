"""A standalone server in the test's own process, with a client and its HTTP port."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp

from magnetar import Client
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK, free_port
from server.parts import Standalone, serve_standalone


@asynccontextmanager
async def standalone(
    data: Path, settings: Mapping[str, int] | None = None
) -> AsyncIterator[tuple[Client, aiohttp.ClientSession, Address]]:
    listen, admin = Address(LOOPBACK, free_port()), Address(LOOPBACK, free_port())
    async with (
        serve_standalone(Standalone(data, listen, admin, settings=settings or {})),
        Client(f"magnetar://{listen}") as client,
        aiohttp.ClientSession(f"http://{admin}") as http,
    ):
        yield client, http, listen
