from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import World, in_process
from tests.browser import AXE, chromium_session, connected
from tests.programs import skip_for


@pytest.fixture(scope="session")
def browser_url() -> Iterator[str]:
    if not AXE.exists():
        skip_for("axe-core")
    with chromium_session() as url:
        yield url


@pytest.fixture
async def user(browser_url: str) -> AsyncIterator[User]:
    async with connected(browser_url) as browser:
        await browser.look(1280, 900, "light")
        yield User(browser)
        await browser.reset()


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    async with in_process(tmp_path) as made:
        yield made


@pytest.fixture
async def all_ports(tmp_path: Path) -> AsyncIterator[World]:
    """Like `world`, with the ports of all protocols open."""
    ports = {f"{name}_port": 0 for name in ("pulsar", "kafka", "amqp", "mqtt", "rocketmq")}
    async with in_process(tmp_path, **ports) as made:
        yield made
