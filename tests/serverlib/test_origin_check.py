"""Cross-site requests from browsers are refused, while users and programs are served."""

from collections.abc import AsyncIterator

import aiohttp
import pytest
from aiohttp import web

from magnetar.runtime.network import Address
from serverlib.http_server import open_admin_port

PAGE = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate", "Sec-Fetch-Dest": "document"}


async def served(_: web.Request) -> web.Response:
    return web.Response()


@pytest.fixture
async def port() -> AsyncIterator[Address]:
    application = web.Application()
    application.router.add_route("*", "/", served)
    runner = web.AppRunner(application)
    yield await open_admin_port(runner, Address("127.0.0.1", 0), ["broker.example"])
    await runner.cleanup()


@pytest.mark.parametrize(
    "method, headers, status",
    [
        ("POST", {}, 200),
        ("POST", {"Host": "localhost"}, 200),
        ("POST", {"Host": "[::1]:8080"}, 200),
        ("POST", {"Host": "Broker.Example:8080"}, 200),
        ("POST", {"Host": "page.example:8080"}, 403),
        ("GET", {"Host": "page.example"}, 403),
        ("GET", {"Host": "broker.example."}, 200),
        ("GET", {"Host": "console.localhost"}, 200),
        ("GET", {"Host": "notlocalhost"}, 403),
        ("GET", {"Host": "127.0.0.1.page.example"}, 403),
        ("POST", {"Sec-Fetch-Site": "same-origin", "Origin": "https://proxy.example"}, 200),
        ("POST", {"Sec-Fetch-Site": "none"}, 200),
        ("POST", {"Sec-Fetch-Site": "same-site"}, 403),
        ("GET", {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "no-cors"}, 403),
        ("GET", PAGE, 200),
        ("GET", PAGE | {"Sec-Fetch-Dest": "iframe"}, 403),
        ("POST", PAGE, 403),
        ("POST", {"Host": "localhost:80", "Origin": "http://localhost:80"}, 200),
        ("POST", {"Host": "localhost:80", "Origin": "http://localhost:3000"}, 403),
        ("POST", {"Origin": "null"}, 403),
    ],
)
async def test_only_pages_of_this_port_may_use_it(
    port: Address, method: str, headers: dict[str, str], status: int
) -> None:
    async with (
        aiohttp.ClientSession() as http,
        http.request(method, f"http://{port}/", headers=headers) as answer,
    ):
        assert answer.status == status, await answer.text()


async def test_a_port_that_needs_a_login_accepts_any_name() -> None:
    application = web.Application()
    application.router.add_get("/", served)
    runner = web.AppRunner(application)
    port = await open_admin_port(runner, Address("127.0.0.1", 0), None)
    async with (
        aiohttp.ClientSession() as http,
        http.get(f"http://127.0.0.1:{port.port}/", headers={"Host": "b1.example"}) as answer,
    ):
        assert answer.status == 200
    await runner.cleanup()
