"""Brokers that authorize their clients: over gRPC, HTTP, and between each other."""

import asyncio
import logging
import time
from pathlib import Path
from typing import Any

import aiohttp
import grpc
import pytest

from broker.access.control import AccessControl
from broker.access.reauthorization import Ending, Reauthorizer
from broker.access.rules import Resource
from broker.api.requests import SYSTEM, NotPermitted, Principal
from broker.settings import AccessSettings
from magnetar import AuthenticationToken, ConsumerType, DeadLetterPolicy
from magnetar.entry import Formats
from magnetar.enums import AccessControlMode
from magnetar.errors import InvalidArgument, MagnetarError, Unauthorized
from magnetar.runtime.clock import SystemClock
from magnetar.topic import TopicName
from magnetar.wire import broker_pb2 as pb
from tests.broker.access.guarded import KEY, ORDERS, access, client, prepare
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually


async def test_a_producer_may_not_consume_and_learns_what_it_lacks(
    made: InProcessCluster, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "audit")
    async with made.broker("b1", access=access()) as node:
        await prepare(node)
        async with client(node, "app") as app:
            producer = await app.create_producer(ORDERS)
            await producer.send(b"1")
            with pytest.raises(
                Unauthorized,
                match=(rf"lacks the grant to consume on {ORDERS} .*permissions grant app consume"),
            ):
                await app.subscribe(ORDERS, "s")
            with pytest.raises(Unauthorized, match="administrators of the tenant"):
                await app.admin.topics.delete(ORDERS)
            with pytest.raises(Unauthorized, match="superusers"):
                await app.admin.tenants.create("mine")
        async with client(node) as nobody:
            with pytest.raises(Unauthorized, match=r"authentication is required.*MAGNETAR_TOKEN"):
                await nobody.create_producer(ORDERS)

    told = [record.getMessage() for record in caplog.records if record.name == "audit"]
    assert any("CreateTenant" in one and "by root from" in one and ": done" in one for one in told)
    assert sum("tenants.create on tenant mine by app" in one for one in told) == 1


async def test_what_is_taken_back_ends_streams_that_are_open(made: InProcessCluster) -> None:
    async with made.broker("b1", access=access()) as node:
        await prepare(node)
        async with client(node, "app") as app, client(node, "boss") as boss:
            await boss.admin.permissions.grant("app", ["produce", "consume"], topic=ORDERS)
            consumer = await app.subscribe(ORDERS, "s")
            puller = await app.create_puller(ORDERS, "p")
            pulling = asyncio.ensure_future(puller.pull(wait_millis=60_000))
            await asyncio.sleep(0.1)
            await boss.admin.permissions.revoke("app", topic=ORDERS)
            with pytest.raises(Unauthorized, match="lacks the grant to consume"):
                await consumer.receive(20_000)
            with pytest.raises(Unauthorized, match="lacks the grant to consume"):
                await pulling
            await (await app.create_producer(ORDERS)).send(b"still allowed")


@pytest.mark.extended
async def test_a_client_outlives_its_token_when_it_has_a_new_one(
    made: InProcessCluster, tmp_path: Path
) -> None:
    file = tmp_path / "token"
    async with made.broker("b1", access=access()) as node:
        await prepare(node)
        file.write_text(KEY.sign({"sub": "app", "exp": int(time.time()) + 3}))
        async with client(node, authentication=AuthenticationToken(file)) as app:
            producer = await app.create_producer(ORDERS)
            await producer.send(b"1")
            file.write_text(KEY.sign({"sub": "app"}))
            await asyncio.sleep(3.1)
            await producer.send(b"2")


async def test_brokers_pass_on_who_asks_and_not_the_token(made: InProcessCluster) -> None:
    async with made.broker("b1", access=access()) as one, made.broker("b2", access=access()) as two:
        await prepare(one)
        async with client(one, "app") as app:
            await (await app.create_producer(ORDERS)).send(b"1")
        async with client(two, "boss") as boss:
            assert (await boss.admin.topics.stats(ORDERS)).topic == ORDERS
            assert await boss.admin.topics.truncate(ORDERS) == 1
        caller = await two.broker.access.principal(
            "ipv4:1.2.3.4:5", f"Bearer {KEY.sign({'sub': 'app'})}"
        )
        passed = two.broker.access.forwarding_header(caller)
        assert KEY.sign({"sub": "app"}) not in passed
        seen = await one.broker.access.principal("ipv4:9.9.9.9:9", passed)
        assert (seen.role, seen.peer, seen.via, seen.is_broker) == ("app", caller.peer, "b2", False)
        assert (
            await one.broker.access.principal("p", two.broker.access.forwarding_header(SYSTEM))
        ).is_broker
        head, _, _ = passed.partition(".")
        _, claims, signature = KEY.sign({"sub": "b2", "iss": "magnetar-brokers"}).split(".")
        forged = await one.broker.access.principal("p", f"{head}.{claims}.{signature}")
        assert "invalid broker token" in forged.problem and not forged.is_broker


async def test_a_relay_says_who_asks(
    made: InProcessCluster, caplog: pytest.LogCaptureFixture
) -> None:
    async with made.broker("b1", access=access()) as one, made.broker("b2", access=access()) as two:
        await prepare(one)
        await one.broker.parts.locator.open(TopicName.parse(ORDERS))
        async with client(one, "app") as app:
            await (await app.create_producer(ORDERS)).send(b"1")
        credentials = (("authorization", f"Bearer {KEY.sign({'sub': 'app'})}"),)
        async with grpc.aio.insecure_channel(str(two.address)) as channel:
            produce = channel.stream_stream("/magnetar.v1.Broker/Produce")(metadata=credentials)
            opening = pb.OpenProducer(topic=ORDERS, relay=True)
            await produce.write(pb.ProduceRequest(open=opening).SerializeToString())
            assert pb.ProduceReply.FromString(await produce.read()).opened.topic == ORDERS
            consume = channel.stream_stream("/magnetar.v1.Broker/Consume")(metadata=credentials)
            reading = pb.OpenConsumer(
                topic=ORDERS, subscription="s", relay=True, entry_formats=Formats.ALL
            )
            await consume.write(pb.ConsumeRequest(open=reading).SerializeToString())
            refused = pb.ConsumeReply.FromString(await consume.read()).error
            assert refused.code == pb.UNAUTHORIZED and "role 'app' lacks" in refused.message
    assert "by way of b2: refused" in caplog.text


async def test_what_is_revoked_while_a_stream_opens_ends_it() -> None:
    class Taken(AccessControl):
        async def check(self, principal: Principal, operation: str, resource: Resource) -> None:
            raise NotPermitted("revoked")

    reauthorizer = Reauthorizer(Taken(AccessControlMode.ENFORCE), SystemClock())
    ended: list[MagnetarError] = []
    reauthorizer.add(Principal("peer", "app"), "topics.produce", Resource(), Ending(ended.append))
    await reauthorizer.reauthorize()
    await reauthorizer.reauthorize()
    assert [str(one) for one in ended] == ["revoked"]


async def test_messages_do_not_leave_their_tenant_by_way_of_the_broker(
    made: InProcessCluster,
) -> None:
    theirs = "persistent://other/theirs/inbox"
    async with made.broker("b1", access=access()) as node:
        await prepare(node)
        async with client(node, "root") as root, client(node, "boss") as boss:
            await root.admin.tenants.create("other")
            await root.admin.namespaces.create("other/theirs")
            with pytest.raises(Unauthorized, match=f"produce on {theirs}"):
                await boss.subscribe(
                    ORDERS,
                    "s",
                    consumer_type=ConsumerType.Shared,
                    dead_letter_policy=DeadLetterPolicy(1, theirs),
                )
            with pytest.raises(Unauthorized, match="namespace other/theirs"):
                await boss.subscribe(pattern="persistent://other/theirs/.*", subscription_name="s")
            consumer = await boss.subscribe(
                ORDERS,
                "s",
                consumer_type=ConsumerType.Shared,
                negative_ack_redelivery_delay_ms=1,
                dead_letter_policy=DeadLetterPolicy(1),
            )
            await (await boss.create_producer(ORDERS)).send(b"bad")
            letters = await boss.subscribe(f"{ORDERS}-s-dead", "look")
            consumer.negative_acknowledge(await consumer.receive(5_000))
            assert (await letters.receive(20_000)).data == b"bad"
            await letters.close()
            with pytest.raises(Unauthorized, match=f"produce on {theirs}"):
                await boss.redrive(f"{ORDERS}-s-dead", to=theirs)
            async with (
                aiohttp.ClientSession() as http,
                http.post(
                    f"http://{node.admin_address}/admin/v2/persistent/shop/sales/orders-s-dead/redrive",
                    json={"to": theirs},
                    headers={"Authorization": f"Bearer {KEY.sign({'sub': 'boss'})}"},
                ) as answer,
            ):
                assert (answer.status, "produce on" in await answer.text()) == (403, True)


async def test_http_asks_for_the_same(made: InProcessCluster) -> None:
    async with made.broker("b1", access=access()) as node, aiohttp.ClientSession() as http:
        await prepare(node)

        async def call(method: str, path: str, role: str = "", body: Any = None) -> tuple[int, str]:
            headers = {"Authorization": f"Bearer {KEY.sign({'sub': role})}"} if role else {}
            url = f"http://{node.admin_address}{path}"
            async with http.request(method, url, headers=headers, json=body) as answer:
                return answer.status, await answer.text()

        old = KEY.sign({"sub": "boss", "exp": 1})
        bad = {"Authorization": f"Bearer {old}"}
        async with http.get(f"http://{node.admin_address}/admin/v2/tenants", headers=bad) as answer:
            assert (answer.status, "expired" in await answer.text()) == (401, True)
        sales = "/admin/v2/namespaces/shop/sales"
        assert (await call("GET", "/healthz"))[0] == 200
        assert (await call("GET", "/readyz"))[0] == 200
        assert (await call("GET", "/metrics"))[0] == 401
        assert (await call("GET", "/%6Detrics"))[0] == 401
        assert (await call("GET", "/metrics", "root"))[0] == 200
        assert (await call("GET", "/v1/broker", "app"))[0] == 403
        assert (await call("GET", sales))[0] == 401
        status, reason = await call("PUT", "/admin/v2/namespaces/shop/new", "app")
        assert status == 403 and "permissions grant app admin --tenant shop" in reason
        assert await call("GET", f"{sales}/permissions", "boss") == (200, '{"app":["produce"]}')
        orders = "/admin/v2/persistent/shop/sales/orders/permissions"
        assert (await call("POST", f"{orders}/app", "boss", ["consume"]))[0] == 204
        assert await call("GET", orders, "boss") == (200, '{"app":["produce","consume"]}')
        assert (await call("DELETE", f"{orders}/app", "boss"))[0] == 204
        assert await call("GET", orders, "boss") == (200, '{"app":["produce"]}')  # inherited
        assert (await call("POST", f"{orders}/app", "boss", ["fly"]))[0] == 412


async def test_at_first_those_without_permission_are_only_logged(
    made: InProcessCluster, caplog: pytest.LogCaptureFixture
) -> None:
    logged = access(AccessControlMode.LOG)
    async with made.broker("b1", access=logged) as node, client(node) as nobody:
        producer = await nobody.create_producer("orders")
        await producer.send(b"1")
        await producer.send(b"2")

    told = [record.getMessage() for record in caplog.records if record.name == "audit"]
    assert sum("topics.produce" in one and "would be refused" in one for one in told) == 1


async def test_access_control_needs_a_key(made: InProcessCluster) -> None:
    with pytest.raises(InvalidArgument, match="--access-control log needs --token-key"):
        async with made.broker("b1", access=AccessSettings(AccessControlMode.LOG)):
            pass


async def test_the_suggested_grant_takes_nothing_away(made: InProcessCluster) -> None:
    async with made.broker("b1", access=access()) as node:
        await prepare(node)
        async with client(node, "boss") as boss, client(node, "bill") as bill:
            await boss.admin.permissions.grant(
                "bill", ["consume"], topic=ORDERS, subscription_prefix="b-"
            )
            with pytest.raises(Unauthorized, match="bill consume,produce --subscription-prefix b-"):
                await bill.create_producer(ORDERS)


async def test_a_grant_that_left_the_cache_is_still_watched(
    made: InProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tenants.grants.MAX_CACHED", 1)
    async with made.broker("b1", access=access()) as node:
        await prepare(node)
        async with client(node, "root") as root, client(node, "boss") as boss:
            consumer = await boss.subscribe(ORDERS, "s")
            await eventually(lambda: not node.broker.parts.reauthorizer._new)
            with pytest.raises(Unauthorized):
                await boss.admin.tenants.get("other")
            await root.admin.permissions.revoke("boss", tenant="shop")
            with pytest.raises(Unauthorized, match="lacks the grant"):
                await consumer.receive(20_000)
