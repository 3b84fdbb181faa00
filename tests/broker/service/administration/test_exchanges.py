"""Exchanges and queues through the SDK, REST and the metrics, with access control."""

import logging

import aiohttp
import pytest

from broker.service.administration.queues import exchanges
from magnetar import ConsumerType, errors
from magnetar.admin.exchange_values import BindingInfo
from tests.broker.access.conftest import made
from tests.broker.access.guarded import bearer, client, get
from tests.broker.protocols.amqp.logins import as_role
from tests.broker.service.administration.secured_exchange import IN, boss, nodes
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

__all__ = ["boss", "made", "nodes"]


async def metric(nodes, name):
    pages = [(await get(one, "/metrics", bearer("root")))[1] for one in nodes]
    lines = [one for page in pages for one in page.splitlines()]
    return sum(
        float(one.split()[-1]) for one in lines if one.startswith(f"magnetar_broker_{name} ")
    )


async def test_a_message_is_routed_counted_and_consumed(nodes, boss, caplog, monkeypatch):
    caplog.set_level(logging.INFO)
    admin, large = boss.admin, b"." * (2 << 20)
    await admin.exchanges.create("h", "headers", **IN)
    await admin.queues.create("big", **IN)
    await admin.exchanges.bind("x", "h", "#", to_exchange=True, **IN)
    await admin.exchanges.bind("h", "big", arguments={"size": 2}, **IN)
    assert await admin.exchanges.route("x", "order.a", headers={"size": 2}, **IN) == ("a/b", "big")
    async with client(nodes[1], "app") as app:
        assert await app.publish("x", "order.a", b"secret", headers={"size": 1}, **IN) == ("a/b",)
        assert await app.publish("", "big", large, **IN) == ("big",)
        assert await app.publish("x", "none", b"", mandatory=False, **IN) == ()
        with pytest.raises(errors.MessageUnroutable):
            await app.publish("x", "none", b"", **IN)
        stats = await app.admin.queues.get("a/b", **IN)
    assert stats.messages == 1
    assert "CreateBinding" in caplog.text
    assert "secret" not in caplog.text
    assert await metric(nodes, "routed_messages_total") == 2
    assert await metric(nodes, "unroutable_messages_total") == 2
    consumer = await boss.subscribe(stats.queue.topic, "queue", consumer_type=ConsumerType.Shared)
    message = await consumer.receive(30_000)
    assert (message.data, message.properties) == (b"secret", {"size": "1"})

    monkeypatch.setattr(exchanges, "PAGE_ITEMS", 2)
    assert len(await admin.exchanges.list(**IN)) == 8
    assert await admin.exchanges.bindings(**IN) == (
        BindingInfo("h", "big", "", {"size": 2}),
        BindingInfo("x", "a/b", "order.*"),
        BindingInfo("x", "h", "#", to_exchange=True),
    )
    await admin.exchanges.unbind("h", "big", arguments={"size": 2}, **IN)
    await admin.exchanges.delete("x", **IN)
    assert await admin.exchanges.bindings(**IN) == ()
    assert await admin.queues.purge("big", **IN) == 1
    assert await admin.queues.delete("big", if_empty=True, **IN) == 0
    assert [one.name for one in await admin.queues.list(**IN)] == ["a/b"]


async def test_a_refused_call_changes_nothing(boss):
    x, q = boss.admin.exchanges, boss.admin.queues
    await boss.admin.topics.create("shop/sales/parts", partitions=2)
    before = await x.list(**IN), await x.bindings(**IN), await q.list(**IN)
    for error, call in [
        (errors.ResourceExists, lambda: x.create("x", "fanout", **IN)),
        (errors.NotSupported, lambda: x.create("y", "random", **IN)),
        (errors.InvalidArgument, lambda: x.create("y" * 256, **IN)),
        (errors.InvalidArgument, lambda: x.list(namespace="shop")),
        (errors.ResourceInUse, lambda: x.delete("x", if_unused=True, **IN)),
        (errors.ResourceNotFound, lambda: x.delete("y", **IN)),
        (errors.ResourceNotFound, lambda: x.bind("x", "none", **IN)),
        (errors.ResourceNotFound, lambda: x.unbind("x", "a/b", "order.#", **IN)),
        (errors.ResourceNotFound, lambda: q.delete("none", **IN)),
        (errors.ResourceExists, lambda: q.create("parts", **IN)),
        (errors.InvalidArgument, lambda: q.create("q", arguments={"x-max-lenght": 1}, **IN)),
        (errors.InvalidArgument, lambda: q.create("q", arguments={"x-max-length": "1"}, **IN)),
        (errors.ResourceNotFound, lambda: boss.publish("y", "", b"", **IN)),
        (errors.InvalidArgument, lambda: boss.publish("x", "", "text", **IN)),
        (errors.InvalidArgument, lambda: boss.publish("x", "", b"", headers={"a": b""}, **IN)),
        (errors.MessageTooLarge, lambda: boss.publish("x", "order.a", bytes(17 << 20), **IN)),
    ]:
        with pytest.raises(error):
            await call()
    assert (await x.list(**IN), await x.bindings(**IN), await q.list(**IN)) == before


async def test_a_grant_for_one_queue_covers_only_that_queue(nodes, boss):
    await boss.admin.queues.create("mine", **IN)
    await boss.admin.permissions.grant("one", ["produce", "consume"], topic="shop/sales/mine")
    async with client(nodes[0], "one") as one:
        await one.publish("", "mine", b"", **IN)
        assert await one.admin.queues.purge("mine", **IN) == 1
        for call in [
            lambda: one.publish("", "a/b", b"", **IN),
            lambda: one.publish("", "mine", b"", headers={"CC": ["a/b"]}, **IN),
            lambda: one.publish("x", "order.a", b"", **IN),
            lambda: one.admin.queues.get("a/b", **IN),
            lambda: one.admin.queues.list(**IN),
            lambda: one.admin.exchanges.bind("x", "mine", "#", **IN),
        ]:
            with pytest.raises(errors.Unauthorized):
                await call()


async def test_dead_letters_that_have_to_wait_are_visible(nodes, boss):
    queues = boss.admin.queues
    await queues.create("full", arguments={"x-max-length": 1, "x-overflow": "reject-publish"}, **IN)
    rules = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "full"}
    await queues.create("q", arguments=rules, **IN)
    await boss.publish("", "full", b"", **IN)
    with pytest.raises(errors.BacklogQuotaExceeded):
        await boss.publish("", "full", b"", **IN)
    await boss.publish("", "q", b"", ttl_ms=1, **IN)

    async def problem():
        return (await queues.get("q", **IN)).dead_letter_problem

    async def is_solved():
        return not await problem()

    await eventually(problem)
    assert await metric(nodes, "queue_dead_letter_problems") == 1
    await queues.purge("full", **IN)
    await eventually(is_solved)
    assert await metric(nodes, "queue_dead_lettered_messages_total") == 1
    async with as_role(nodes[0], "boss") as raw:
        assert await raw.get("full")


async def test_rest(nodes, boss, caplog):
    caplog.set_level(logging.INFO)
    async with aiohttp.ClientSession(f"http://{nodes[1].admin_address}") as http:

        async def call(method, kind, path="", role="boss", **body):
            url = f"/admin/v2/{kind}/shop/sales{path}"
            async with http.request(
                method, url, json=body or None, headers={"Authorization": bearer(role)}
            ) as reply:
                return reply.status, await reply.json(content_type=None)

        assert (await call("PUT", "exchanges", "/f", type="fanout"))[0] == 204
        assert (await call("PUT", "exchanges", "/f"))[0] == 409
        rules = {"x-max-length": 1, "x-overflow": "reject-publish"}
        assert (await call("PUT", "queues", "/c%2Fd", arguments=rules))[0] == 204
        assert (await call("POST", "exchanges", "/f/bind", destination="c/d"))[0] == 204
        reached = (200, {"queues": ["c/d"]})
        assert await call("POST", "exchanges", "/route", exchange="f") == reached
        assert await call("POST", "exchanges", "/f/publish", payload="secret") == reached
        assert (await call("POST", "exchanges", "/f/publish", payload=""))[0] == 429
        assert (await call("POST", "exchanges", "/f/publish", payload="!", encoding="base64"))[
            0
        ] == 412
        _, stats = await call("GET", "queues", "/c%2Fd")
        assert (stats["messages"], stats["queue"]["arguments"]) == (1, rules)
        assert (await call("GET", "exchanges", "/f"))[1]["type"] == "fanout"
        for kind, count in [("exchanges", 8), ("queues", 2), ("bindings", 2)]:
            assert len((await call("GET", kind))[1][kind]) == count
        policy = {"pattern": "^c", "definition": {"max-length": 9}, "applyTo": "queues"}
        for role, status in ("boss", 403), ("root", 204):
            assert (await call("PUT", "queue-policies", "/p?isOperator=true", role, **policy))[
                0
            ] == status
        listed = policy | {"name": "p", "priority": 0, "isOperator": True}
        assert await call("GET", "queue-policies") == (200, [listed | {"matchedQueues": 1}])
        assert (await call("GET", "queues", "/c%2Fd"))[1]["queue"]["operatorPolicy"] == "p"
        assert (await call("DELETE", "queue-policies", "/p"))[0] == 404
        assert (await call("DELETE", "queue-policies", "/p?isOperator=true", "root"))[0] == 204
        assert (await call("PUT", "queue-defaults", deliveryLimit=20))[0] == 204
        assert (await call("GET", "queue-defaults"))[1]["deliveryLimit"] == 20
        assert (await call("DELETE", "queues", "/c%2Fd?ifEmpty=true"))[0] == 409
        assert await call("POST", "queues", "/c%2Fd/purge") == (200, {"messages": 1})
        assert (await call("POST", "exchanges", "/f/unbind", destination="c/d"))[0] == 204
        assert (await call("DELETE", "exchanges", "/f?ifUnused=true"))[0] == 204
        assert await call("DELETE", "queues", "/c%2Fd") == (200, {"messages": 0})
    assert "/f/bind" in caplog.text
    assert "secret" not in caplog.text
