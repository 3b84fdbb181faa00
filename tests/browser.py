"""Headless Chromium, driven by the WebDriver protocol."""

import base64
import json
import os
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import aiohttp

from server.local.ports import free_port

AXE = Path(__file__).resolve().parent.parent / ".cache/axe.js"
COSTLY_FEATURES = (
    "BackForwardCache",
    "InitialWebUI",
    "PreloadTopChromeWebUI",
    "RenderDocument",
    "SpareRendererForSitePerProcess",
    "WebUIOmniboxAimPopup",
    "WebUIOmniboxFullPopup",
    "WebUIOmniboxPopup",
    "WebUIReloadButton",
)
"""These start more renderers, or draw parts of a window that nobody sees."""
FLAGS = [
    "--headless",
    "--disable-gpu",
    "--disable-software-rasterizer",
    "--disable-extensions",
    f"--disable-features={','.join(COSTLY_FEATURES)}",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    *(["--no-sandbox"] if os.geteuid() == 0 else []),
]
CHECK_ACCESSIBILITY = """
if (!window.axe) loadAxe();
const isDark = matchMedia("(prefers-color-scheme: dark)").matches;
const state = [innerWidth, isDark, document.documentElement.outerHTML].join();
if (window.lastCheck?.state !== state) {
  window.lastCheck = {state, result: axe.run({resultTypes: ["violations"], preload: false})};
}
return lastCheck.result.then(result => result.violations);
"""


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

    async def devtools(self, command: str, **parameters: object) -> None:
        await self.post("/goog/cdp/execute", cmd=command, params=parameters)

    async def reset(self) -> None:
        """Leave the page, and forget its storage, all cookies and all errors."""
        await self.run("if (location.protocol === 'http:') localStorage.clear()")
        await self.open("about:blank")
        await self.devtools("Network.clearBrowserCookies")
        await self.script_errors()

    async def look(self, width: int, height: int, scheme: str) -> None:
        await self.devtools(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=False,
        )
        await self.devtools(
            "Emulation.setEmulatedMedia",
            features=[{"name": "prefers-color-scheme", "value": scheme}],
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
        found = await self.run(CHECK_ACCESSIBILITY)
        return [
            f"{one['id']}: {node['html']}: {node['failureSummary']}"
            for one in found
            for node in one["nodes"]
            if node["impact"] in ("serious", "critical")
        ]


@asynccontextmanager
async def connected(url: str) -> AsyncIterator[Browser]:
    async with aiohttp.ClientSession() as http:
        yield Browser(http, url)


def _call_driver(port: int, method: str, path: str, **body: object) -> Any:
    with closing(HTTPConnection("127.0.0.1", port)) as connection:
        connection.request(method, path, json.dumps(body))
        reply = connection.getresponse()
        value = json.load(reply)["value"]
    assert reply.status == 200, value
    return value


@contextmanager
def chromium_session() -> Iterator[str]:
    """Run a browser that belongs to no event loop, and yield the URL for `connected`."""
    port = free_port()
    wanted = {
        "goog:chromeOptions": {"args": FLAGS},
        "goog:loggingPrefs": {"browser": "ALL"},
        "timeouts": {"implicit": 30_000},
    }
    with subprocess.Popen(["chromedriver", f"--port={port}"], stdout=subprocess.PIPE) as driver:
        try:
            assert any(b"started successfully" in line for line in driver.stdout)
            session = _call_driver(port, "POST", "/session", capabilities={"alwaysMatch": wanted})
            path = f"/session/{session['sessionId']}"
            try:
                if AXE.exists():
                    # Chromium compiles such a script once, and not again for each page.
                    _call_driver(
                        port,
                        "POST",
                        f"{path}/goog/cdp/execute",
                        cmd="Page.addScriptToEvaluateOnNewDocument",
                        params={"source": f"window.loadAxe = () => {{ {AXE.read_text()} }}"},
                    )
                yield f"http://127.0.0.1:{port}{path}"
            finally:
                _call_driver(port, "DELETE", path)
        finally:
            driver.terminate()


@asynccontextmanager
async def chromium() -> AsyncIterator[Browser]:
    with chromium_session() as url:
        async with connected(url) as browser:
            yield browser
