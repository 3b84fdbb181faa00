"""A call that makes several changes makes none if one of them is refused."""

import aiohttp
import pytest

from broker.access.authorizer import Authorizer
from tests.broker.access.guarded import ORDERS, access, bearer, client, prepare
from tests.broker.access.plug_ins import install


@pytest.fixture
def refused(monkeypatch):
    """The operations that the provider refuses, each with a topic and a subscription."""
    found = set()

    async def decide(_self, _principal, _need, operation, resource):
        return False if (operation, resource.topic, resource.subscription) in found else None

    monkeypatch.setattr(Authorizer, "decide", decide)
    return found


@pytest.fixture
async def node(made, refused, tmp_path, monkeypatch):
    install(
        "reference/behaviour/access_control.md", "## Your own authorization", tmp_path, monkeypatch
    )
    settings = access(authorization_plugin=f"prefixes={tmp_path / 'unused.json'}")
    async with made.broker("b1", access=settings) as running:
        await prepare(running)
        yield running


async def send(node, method: str, path: str, body=None) -> int:
    url, headers = f"http://{node.admin_address}{path}", {"Authorization": bearer("boss")}
    async with aiohttp.request(method, url, headers=headers, json=body) as got:
        return got.status


async def test_no_subscription_expires_if_one_may_not(node, refused):
    path = "/admin/v2/persistent/shop/sales/orders/all_subscription/expireMessages/0"
    refused.add(("subscriptions.expire", ORDERS, "b"))
    async with client(node, "boss") as boss:
        await boss.admin.topics.create(ORDERS)
        for name in "ab":
            await boss.admin.subscriptions.create(ORDERS, name)
        await (await boss.create_producer(ORDERS)).send(b"1")

        async def backlogs() -> list[int]:
            stats = await boss.admin.topics.stats(ORDERS)
            return [one.backlog_messages for one in stats.subscriptions]

        assert (await send(node, "POST", path), await backlogs()) == (403, [1, 1])
        refused.clear()
        assert (await send(node, "POST", path), await backlogs()) == (204, [0, 0])


async def test_a_virtual_host_keeps_its_queues_if_the_topic_of_one_may_not_be_deleted(
    node, refused
):
    queue = "/api/queues/shop%2Fsales/orders"
    assert await send(node, "PUT", queue, {"durable": True}) == 201
    refused.add(("topics.delete", ORDERS, ""))

    assert await send(node, "DELETE", "/api/vhosts/shop%2Fsales") == 401

    assert await send(node, "GET", queue) == 200
    refused.clear()
    assert await send(node, "DELETE", "/api/vhosts/shop%2Fsales") == 204
