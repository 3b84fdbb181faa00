"""Signing in with OpenID Connect and with LDAP, also while the provider is down."""

import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from broker.protocols.http.console.page import url
from broker.protocols.http.console.pages.connect_pages import FAMILIES
from broker.settings import OidcSettings
from tests.broker.access.guarded import QUICK
from tests.broker.protocols.http.console.first_programs import PORTS, Reader, SetUp
from tests.broker.protocols.http.console.user import User
from tests.broker.protocols.http.console.world import (
    Visitor,
    World,
    in_process,
    namespace_of,
    tenant_of,
)
from tests.broker.protocols.http.rest.world import enforced, token_of
from tests.identity_provider import AUDIENCE, IdentityProvider
from tests.ldap_directory import PASSWORD, running_directory
from tests.programs import needs
from tests.support.waiting import eventually

pytestmark = [pytest.mark.extended, needs("chromedriver")]

PROBLEM = "//form//*[@role='alert']"


def with_issuer(folder: Path, provider: IdentityProvider):
    oidc = OidcSettings((provider.url,), AUDIENCE, groups_claim="groups")
    return in_process(folder, access=replace(enforced(folder), oidc=oidc))


async def submit(user: User, console: str, fields: dict[str, str]) -> None:
    await user.browser.open(console + "sign-in")
    for label, text in fields.items():
        await user.enter(label, text)
    await user.press(f"Sign in with a {'token' if 'Token' in fields else 'password'}")


async def publishes_only_to(user: User, world: World, own: str, other: str) -> None:
    await user.browser.open(world.consoles[1] + url("publish", topic=own))
    await user.enter("Payload", "hello")
    await user.press("Publish")
    await user.sees("Published", "//*[@role='status']")
    assert await world.backlog(own) == 1
    await user.browser.open(world.consoles[1] + url("topic", topic=other))
    await user.sees("Not allowed")


async def test_a_token_of_the_issuer_has_the_rights_of_its_groups(user: User, tmp_path) -> None:
    async with IdentityProvider() as provider, with_issuer(tmp_path, provider) as world:
        own, other = await world.topic(), await world.topic()
        for claims, problem in (
            ({"aud": "mail"}, "audience"),
            ({"exp": time.time() - 999}, "expired"),
        ):
            await submit(user, world.consoles[0], {"Token": provider.token(**claims)})
            await user.sees(problem, PROBLEM)

        token = provider.token(sub="ann@example.com", groups=[tenant_of(own)])
        await submit(user, world.consoles[0], {"Token": token})
        await user.sees("Signed in as ann@example.com", "//header")
        await publishes_only_to(user, world, own, other)
        await user.follow("Connect")
        await user.sees(f"{namespace_of(own)}/hello-sdk")
        await user.press("Sign out")
        await user.sees("Sign in with a token")


async def test_a_user_signs_out_and_in_while_the_issuer_is_down(user: User, tmp_path) -> None:
    async with IdentityProvider() as provider, with_issuer(tmp_path, provider) as world:
        with_keys, without_keys = world.consoles
        await submit(user, with_keys, {"Token": provider.token()})
        await user.sees("Signed in as app", "//header")
        cookies = await user.browser.post("/goog/cdp/execute", cmd="Network.getCookies", params={})
        provider.down = True

        await user.browser.open(without_keys + "topics")
        await user.sees("sign in with other credentials")
        assert "Version" not in await user.browser.text()
        await user.press("Sign out")
        await user.sees("Sign in with a token")
        async with Visitor(with_keys) as copy:
            copy.http.headers["Cookie"] = "; ".join(
                f"{one['name']}={one['value']}" for one in cookies["cookies"]
            )
            await copy.until("Sign in with a token", "tenants")

        await submit(user, without_keys, {"Token": provider.token()})
        await user.sees("Cannot check", PROBLEM)
        await submit(user, with_keys, {"Token": provider.token()})
        await user.sees("Signed in as app", "//header")
        await submit(user, without_keys, {"Token": token_of("root")})
        await user.sees("Signed in as root", "//header")


@pytest.mark.slow
@needs("slapd")
async def test_a_user_of_the_directory_follows_its_group_and_signs_out_in_an_outage(
    user: User, tmp_path: Path
) -> None:
    with ExitStack() as directory:
        ldap = directory.enter_context(running_directory(tmp_path))
        access = replace(enforced(tmp_path), ldap=ldap, limits=QUICK)
        async with in_process(tmp_path, access=access) as world:
            own, other = await world.topic(), await world.topic()
            await world.client.admin.permissions.grant("boss", ["admin"], tenant=tenant_of(own))

            async def shows(text: str) -> None:
                async def has_text() -> bool:
                    await user.browser.open(world.consoles[0] + url("topic", topic=own))
                    return text in await user.browser.text()

                await eventually(has_text, pause_s=0.1)

            await submit(user, world.consoles[0], {"User name": "alice", "Password": "guess"})
            await user.sees("password is wrong", PROBLEM)
            await submit(user, world.consoles[0], {"User name": "root", "Password": PASSWORD})
            await user.sees("Signed in as ldap:root", "//header")
            await shows("Not allowed")
            await submit(user, world.consoles[0], {"User name": "Alice", "Password": PASSWORD})
            await user.sees("Signed in as ldap:alice", "//header")
            await publishes_only_to(user, world, own, other)

            (tmp_path / "o=shop" / "cn=shop admins.ldif").unlink()  # slapd's database
            await shows("Not allowed")
            directory.close()
            await shows("Cannot check")
            await user.press("Sign out")
            await user.sees("Sign in with a token")
            await user.sign_in(world, "root")


@pytest.mark.slow
@needs("slapd", "curl", "jq")
async def test_the_programs_of_connect_take_a_password_of_the_directory(tmp_path: Path) -> None:
    with running_directory(tmp_path) as ldap:
        access = replace(enforced(tmp_path), ldap=ldap)
        async with in_process(tmp_path, access=access, **PORTS) as world:
            set_up = SetUp(namespace_of(await world.topic()), "password")
            await world.client.admin.permissions.grant(
                "ldap:alice", ["produce", "consume"], namespace=set_up.namespace
            )
            console = world.consoles[0].rstrip("/")
            reader = Reader(set_up, tmp_path, console, ldap.trust_certs, world.client)
            for family in sorted(FAMILIES.keys() - {"rocketmq"}):
                await reader.run(family, MAGNETAR_USERNAME="alice", MAGNETAR_PASSWORD=PASSWORD)
