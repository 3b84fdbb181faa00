"""A person who uses the console in a browser."""

from broker.protocols.http.console.page import url
from tests.broker.protocols.http.console.world import World
from tests.broker.protocols.http.rest.world import token_of
from tests.browser import Browser


class User:
    """Checks each page that it sees for script errors and accessibility problems."""

    def __init__(self, browser: Browser) -> None:
        self.browser = browser

    async def sees(self, text: str, within: str = "//main") -> None:
        found = await self.browser.find(f'{within}[contains(normalize-space(), "{text}")]')
        assert found, await self.browser.text()
        problems = await self.browser.accessibility_problems()
        assert not problems, problems
        assert await self.browser.script_errors() == []

    async def follow(self, text: str, within: str = "") -> None:
        await self.browser.click(f'{within}//a[normalize-space() = "{text}"]')

    async def press(self, text: str, within: str = "") -> None:
        await self.browser.click(f'{within}//button[normalize-space() = "{text}"]')

    async def enter(self, label: str, text: str) -> None:
        await self.browser.type(f'//label[starts-with(normalize-space(), "{label}")]/*', text)

    async def sign_in(self, world: World, role: str, page: str = "", **query: str) -> None:
        await self.browser.open(world.consoles[0] + url(page, **query))
        await self.enter("Token", token_of(role))
        await self.press("Sign in with a token")
        await self.sees(f"Signed in as {role}", "//header")

    async def mark_page(self) -> None:
        await self.browser.run("window.isMarked = true")

    async def has_reloaded(self) -> bool:
        return await self.browser.run("return !window.isMarked")
