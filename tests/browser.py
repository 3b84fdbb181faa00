"""Headless Chromium, driven by the WebDriver protocol."""

from __future__ import annotations

import asyncio
import base64
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp

from demo.ports import free_port

AXE = Path(__file__).resolve().parent.parent / ".cache/axe.js"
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

    async def open(self, url: str) -> None:
        await self.post("/url", url=url)

    async def find(self, xpath: str) -> list[str]:
        found = await self.post("/elements", using="xpath", value=xpath)
        return [element for one in found for element in one.values()]

    async def click(self, xpath: str) -> None:
        await self._on(xpath, "click")

    async def type(self, xpath: str, text: str) -> None:
        await self._on(xpath, "value", text=text)

    async def _on(self, xpath: str, command: str, **body: object) -> None:
        """Send a command to an element, and find it again if a live update has replaced it."""
        for _ in range(5):
            found = await self.find(xpath)
            assert len(found) == 1, f"{len(found)} times {xpath} in {await self.text()}"
            async with self._http.post(
                f"{self.url}/element/{found[0]}/{command}", json=body
            ) as reply:
                text = await reply.text()
            if reply.ok:
                return
            assert "stale element" in text, text
        raise AssertionError(f"{xpath} is replaced again and again")

    async def run(self, script: str, *arguments: object) -> Any:
        return await self.post("/execute/sync", script=script, args=arguments)

    async def text(self) -> str:
        return await self.run("return document.body.innerText")

    async def emulate(self, command: str, **parameters: object) -> None:
        await self.post("/goog/cdp/execute", cmd=f"Emulation.{command}", params=parameters)

    async def look(self, width: int, height: int, scheme: str) -> None:
        await self.emulate(
            "setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=False,
        )
        await self.emulate(
            "setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}]
        )

    async def screenshot(self) -> bytes:
        async with self._http.get(f"{self.url}/screenshot") as reply:
            return base64.b64decode((await reply.json())["value"])

    async def script_errors(self) -> list[str]:
        """Return the errors since the last call. An HTTP status is not one."""
        logged = await self.post("/se/log", type="browser")
        return [
            one["message"]
            for one in logged
            if one["level"] == "SEVERE" and one.get("source") != "network"
        ]

    async def accessibility_problems(self) -> list[str]:
        """Return axe-core's serious and critical findings for the current page."""
        await self.run(f"if (!window.axe) {{ {AXE.read_text()} }}")
        found = await self.run(
            "return axe.run({resultTypes: ['violations'], preload: false}).then(r => r.violations)"
        )
        return [
            f"{one['id']}: {node['html']}: {node['failureSummary']}"
            for one in found
            for node in one["nodes"]
            if node["impact"] in ("serious", "critical")
        ]


@asynccontextmanager
async def chromium() -> AsyncIterator[Browser]:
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
                        "goog:loggingPrefs": {"browser": "ALL"},
                        "timeouts": {"implicit": 30_000},
                    }
                },
            )
            made.url += f"/{session['sessionId']}"
            try:
                yield made
            finally:
                (await http.delete(made.url)).close()
    finally:
        driver.terminate()
        await driver.communicate()
