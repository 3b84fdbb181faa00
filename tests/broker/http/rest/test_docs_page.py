"""`/docs` in headless Chromium, driven by the WebDriver protocol."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from broker.http.rest.routes import ROUTES
from demo.ports import free_port
from tests.broker.http.rest.world import enforced, rest, token_of
from tests.programs import needs

pytestmark = [pytest.mark.slow, needs("chromedriver")]
FLAGS = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    *(["--no-sandbox"] if os.geteuid() == 0 else []),
]


class Browser:
    """Elements are named by XPath, and waited for."""

    def __init__(self, http: aiohttp.ClientSession, url: str) -> None:
        self._http = http
        self.url = url

    async def post(self, path: str, **body: object) -> Any:
        async with self._http.post(f"{self.url}{path}", json=body) as reply:
            assert reply.ok, await reply.text()
            return (await reply.json())["value"]

    async def find(self, xpath: str) -> list[str]:
        found = await self.post("/elements", using="xpath", value=xpath)
        return [element for one in found for element in one.values()]

    async def click(self, xpath: str) -> None:
        [element] = await self.find(xpath)
        await self.post(f"/element/{element}/click")

    async def type(self, xpath: str, text: str) -> None:
        [element] = await self.find(xpath)
        await self.post(f"/element/{element}/value", text=text)


@pytest.fixture
async def browser() -> AsyncIterator[Browser]:
    port = free_port()
    driver = await asyncio.create_subprocess_exec(
        "chromedriver", f"--port={port}", stdout=asyncio.subprocess.PIPE
    )
    try:
        await driver.stdout.readuntil(b"started successfully")
        async with aiohttp.ClientSession() as http:
            made = Browser(http, f"http://127.0.0.1:{port}/session")
            session = await made.post(
                "",
                capabilities={
                    "alwaysMatch": {
                        "goog:chromeOptions": {"args": FLAGS},
                        "timeouts": {"implicit": 30_000},
                    }
                },
            )
            made.url += f"/{session['sessionId']}"
            yield made
            (await http.delete(made.url)).close()
    finally:
        driver.terminate()
        await driver.communicate()


async def test_a_call_is_found_and_sent_with_a_token(browser: Browser, tmp_path: Path) -> None:
    shown = "//details[not(@hidden)]"
    async with rest(enforced(tmp_path)) as call:
        await browser.post("/url", url=f"{call.base}/docs")
        assert len(await browser.find(shown)) == sum(map(len, ROUTES.values()))

        await browser.type("//*[@id='find']", "Create a tenant")
        await browser.click(f"{shown}/summary")
        await browser.type(f"{shown}//input[@name='tenant']", "shop")
        await browser.type(f"{shown}//textarea", '{"adminRoles": ["boss"]}')
        await browser.click(f"{shown}//button")
        assert await browser.find(f"{shown}//*[@role='status'][contains(., '401')]")

        await browser.type("//*[@id='credentials']", token_of("root"))
        await browser.click(f"{shown}//button")
        assert await browser.find(f"{shown}//*[@role='status'][contains(., '204')]")

        boss = {"Authorization": f"Bearer {token_of('boss')}"}
        assert (await call("GET", "tenants/shop", headers=boss))[1]["adminRoles"] == ["boss"]
