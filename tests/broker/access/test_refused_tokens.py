"""A client replaces an OAuth token that a broker refuses."""

import asyncio
import re
from types import SimpleNamespace

import pytest

from broker.settings import AuthenticationLimits, OidcSettings
from magnetar import AuthenticationOauth2
from magnetar.errors import Unauthorized
from tests.broker.access.guarded import ORDERS, WAIT_MS, access, client
from tests.identity_provider import AUDIENCE, IdentityProvider, SkippingClock
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.fixture
async def it(made, monkeypatch):
    """`app` administers the tenant. The broker downloads the provider's keys for each check."""
    monkeypatch.setattr("broker.access.providers.oidc.PAUSE_S", 0)
    limits = AuthenticationLimits(cache_s=1e-9, jwks_refresh_s=1e-9, timeout_s=60)
    clock = SkippingClock()
    async with IdentityProvider() as idp:
        settings = access(oidc=OidcSettings((idp.url,), AUDIENCE), limits=limits)
        login = AuthenticationOauth2(idp.parameters(), clock=clock)

        def withdraw_key():
            idp.keys.clear()
            idp.add_key("next")

        async with (
            made.broker("b1", access=settings) as node,
            client(node, "root") as root,
            client(node, authentication=login) as app,
        ):
            await root.admin.tenants.create("shop", admin_roles=["app"])
            await root.admin.namespaces.create("shop/sales")
            await root.admin.topics.create(ORDERS)
            await root.admin.topics.create(f"{ORDERS}-failed")
            await eventually(lambda: app.admin.topics.list("shop/sales"), ignoring=(Unauthorized,))
            yield SimpleNamespace(**locals())


CALLS = {
    "producer": lambda app: app.create_producer(ORDERS),
    "consumer": lambda app: app.subscribe(ORDERS, "billing"),
    "pattern": lambda app: app.subscribe(re.compile(f"{ORDERS}.*"), "billing"),
    "reader": lambda app: app.create_reader(ORDERS),
    "listing": lambda app: app.admin.topics.list("shop/sales"),
    "change": lambda app: app.admin.namespaces.create("shop/new"),
    "redrive": lambda app: app.redrive(f"{ORDERS}-failed", to=ORDERS),
}


@pytest.mark.parametrize("kind", CALLS)
async def test_a_call_gets_a_new_token_after_the_key_is_withdrawn(it, kind):
    it.withdraw_key()

    await CALLS[kind](it.app)

    assert len(it.idp.issued) == 2


async def test_a_transaction_commits_with_a_new_token(it):
    producer = await it.app.create_producer(ORDERS)

    async with it.app.transaction() as transaction:
        await producer.send(b"1", transaction=transaction)
        it.withdraw_key()

    assert len(it.idp.issued) == 2


async def test_open_links_reconnect_with_one_new_token(it):
    consumer = await it.app.subscribe(ORDERS, "billing")
    producers = [await it.app.create_producer(ORDERS) for _ in range(5)]
    it.withdraw_key()

    await it.root.admin.topics.unload(ORDERS)
    await asyncio.gather(*(one.send(b"after") for one in producers))

    assert (await consumer.receive(WAIT_MS)).data == b"after"
    assert len(it.idp.issued) == 2


async def test_lasting_refusals_cause_few_requests(it, monkeypatch):
    token = it.idp.token
    monkeypatch.setattr(it.idp, "token", lambda **_: token(aud="another service"))
    it.withdraw_key()

    for _ in range(30):
        with pytest.raises(Unauthorized, match="wrong audience"):
            await it.app.admin.topics.list("shop/sales")
        it.clock.skip(2)

    assert 3 <= len(it.idp.issued) <= 6
    monkeypatch.setattr(it.idp, "token", token)
    it.clock.skip(60)
    await it.app.create_producer(ORDERS)


async def test_a_missing_permission_keeps_the_token(it):
    with pytest.raises(Unauthorized, match="lacks the grant"):
        await it.app.create_producer("public/default/token")

    assert len(it.idp.issued) == 1
