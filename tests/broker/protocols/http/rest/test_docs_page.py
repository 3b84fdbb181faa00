"""`/docs` in headless Chromium."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from broker.protocols.http.rest.routes import ROUTES
from tests.broker.protocols.http.rest.world import enforced, rest, token_of
from tests.browser import Browser, chromium
from tests.programs import needs

pytestmark = [pytest.mark.slow, needs("chromedriver")]


@pytest.fixture
async def browser() -> AsyncIterator[Browser]:
    async with chromium() as made:
        yield made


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
