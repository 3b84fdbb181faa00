"""A custom provider decides about permissions before the grants."""

import asyncio
import json

import pytest

from broker.access.authorizer import Authorizer
from broker.access.rules import Need, Resource
from broker.api.requests import Principal
from broker.settings import AuthenticationLimits
from magnetar.errors import ConnectionFailed, Unauthorized
from tests.broker.access.guarded import ORDERS, QUICK, WAIT_MS, access, bearer, client, get, prepare
from tests.broker.access.plug_ins import install
from tests.broker.world import TestClock

STATS = "/admin/v2/persistent/shop/sales/orders/stats"


@pytest.fixture
def rules(tmp_path, monkeypatch):
    install(
        "reference/behaviour/access_control.md", "## Your own authorization", tmp_path, monkeypatch
    )
    (file := tmp_path / "prefixes.json").write_text("{}")
    return file


@pytest.fixture
async def node(made, rules):
    settings = access(authorization_plugin=f"prefixes={rules}", limits=QUICK)
    async with made.broker("b1", access=settings) as running:
        await prepare(running)
        yield running


async def test_the_provider_of_the_manual_allows_refuses_or_leaves_it_to_the_grants(node, rules):
    rules.write_text(json.dumps({"team": "persistent://shop/sales/team-"}))

    async with client(node, "team") as team, client(node, "app") as app:
        await (await team.create_producer("shop/sales/team-a")).send(b"1")
        await (await app.create_producer(ORDERS)).send(b"1")
        with pytest.raises(Unauthorized, match="provider prefixes refuses"):
            await team.create_producer(ORDERS)
        with pytest.raises(Unauthorized, match="lacks the grant"):
            await app.subscribe(ORDERS, "s")
        with pytest.raises(Unauthorized, match="superusers"):
            await team.admin.tenants.create("other")


async def test_a_withdrawn_permission_ends_an_open_consumer(node, rules):
    rules.write_text(json.dumps({"team": ORDERS}))
    async with client(node, "team") as team:
        consumer = await team.subscribe(ORDERS, "s")

        (new := rules.with_suffix(".new")).write_text(json.dumps({"team": "other"}))
        new.replace(rules)

        with pytest.raises(Unauthorized):
            await consumer.receive(WAIT_MS)


async def test_a_failing_provider_refuses_all_but_superusers_and_reveals_nothing(node, rules):
    async with client(node, "root") as root:
        await root.admin.topics.create(ORDERS)
    rules.unlink()

    status, text = await get(node, STATS, bearer("app"))

    assert (status, str(rules) in text) == (503, False)
    assert (await get(node, STATS, bearer("root")))[0] == 200


class Scripted:
    def __init__(self) -> None:
        self.calls, self.result = 0, asyncio.get_running_loop().create_future()

    async def authorize(self, _request):
        self.calls += 1
        return await asyncio.shield(self.result)


def ask(authorizer: Authorizer, topic: str = "t"):
    resource = Resource("a", "b", topic)
    return asyncio.ensure_future(authorizer.decide(Principal("", "r"), Need.USE, "x", resource))


async def test_calls_are_shared_limited_and_cached_for_a_time():
    provider, clock = Scripted(), TestClock()
    authorizer = Authorizer("p", provider, AuthenticationLimits(pending=1, timeout_s=60), clock)
    same = [ask(authorizer), ask(authorizer)]

    with pytest.raises(ConnectionFailed, match="in progress"):
        await ask(authorizer, "other")
    provider.result.set_result(False)
    assert (await asyncio.gather(*same), await ask(authorizer), provider.calls) == (
        [False] * 2,
        False,
        1,
    )
    clock.ahead_s += 31
    await ask(authorizer)
    assert provider.calls == 2


@pytest.mark.parametrize("result", ["yes", None])
async def test_a_wrong_or_late_result_allows_nothing(result):
    provider = Scripted()
    provider.result.set_result(result) if result else None

    with pytest.raises(ConnectionFailed):
        await ask(Authorizer("p", provider, AuthenticationLimits(timeout_s=0.01), TestClock()))
