"""Connections, roles and explanations through the SDK, the command line and REST."""

import asyncio
import json
import shlex
from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from broker.access.authenticator import NO_CREDENTIALS
from broker.access.refusals import LOGIN
from broker.access.rules import Resource
from broker.api.requests import Principal
from broker.service.doctor.refusal_rules import MAX_FINDINGS, of_refusals
from magnetar.admin.access_values import AccessQuestion
from magnetar.admin.acl_values import Acl, PatternPermission
from magnetar.admin.pages import PageRequest
from magnetar.admin.values import Refusal
from magnetar.cli.app import app as cli
from magnetar.errors import InvalidArgument, ResourceNotFound, Unauthorized
from magnetar.mqtt_filters import filter_grant_topic
from magnetar.runtime.network import Address
from tests.broker.access.guarded import KEY, ORDERS, access, bearer, client, get, prepare
from tests.support.waiting import eventually

extended = pytest.mark.extended
SALES = "shop/sales"
ANN = "tenant:shop/ann"


@pytest.fixture
async def it(made):
    async with AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(made.broker(name, access=access()))
            for name in ("near", "far")
        ]
        await prepare(nodes[0])
        root, boss = [
            await stack.enter_async_context(client(nodes[0], x)) for x in ("root", "boss")
        ]
        await root.admin.tenants.create("bank", admin_roles=["banker"])
        await root.admin.namespaces.create("bank/vault")
        await root.admin.permissions.grant("app", ["consume"], namespace="bank/vault")
        await boss.admin.users.create("ann", "a long password", tenant="shop", groups=["staff"])

        async def brokers() -> int:
            return len(nodes[0].broker.directory.all())

        await eventually(brokers, 2)
        yield SimpleNamespace(nodes=nodes, root=root.admin, boss=boss.admin)


async def command(it, line: str):
    words = [
        *shlex.split(line.removeprefix("magnetar ")),
        "--url",
        f"magnetar://{it.nodes[0].address}",
    ]
    env = {"MAGNETAR_TOKEN": KEY.sign({"sub": "boss"})}
    return await asyncio.to_thread(CliRunner().invoke, cli, words, env=env)


async def rest(it, path: str):
    status, text = await get(it.nodes[0], f"/admin/v2/tenants/shop/{path}", bearer("boss"))
    assert status == 200, text
    return json.loads(text)


@extended
async def test_connections_are_searched_and_sorted_by_rate_across_brokers(it):
    for number in range(6):
        register = it.nodes[number % 2].broker.connections
        one = register.add("mqtt", Address("10.0.0.1", number), None, is_encrypted=False)
        one.describe_client(client_id=f"{'pump' if number else 'valve'}-{number}")
        register.admit(one, Principal("peer", "app"), "bank" if number == 5 else "shop")
        for use in one.uses.values():
            use.count_in(number * 10, number * 1_000)
    for node in it.nodes:
        await node.broker.connections.measure_rates(2.0)
        node.broker.connections.measure_rates = lambda _: asyncio.sleep(0)

    page = await it.boss.connections.list(
        tenant="shop", page=PageRequest("PUMP", "-in", offset=1, limit=2)
    )

    assert [one.client_id for one in page.connections] == ["pump-3", "pump-2"]
    assert (page.page.total, page.page.matching, page.next_after) == (5, 4, "")
    first = page.connections[0]
    assert (first.messages_in_per_second, first.bytes_in_per_second) == (15, 1_500)
    assert await it.boss.connections.get(first.id, tenant="shop") == first
    found = await rest(it, "connections?sort=-bytes_in&limit=1&search=pump")
    assert [one["bytesInPerSecond"] for one in found["connections"]] == [2_000]
    assert (await rest(it, f"connections/{first.id}"))["clientId"] == "pump-3"
    shown = await command(it, "admin connections list --tenant shop --sort -in --limit 1")
    assert "pump-4" in shown.stdout
    assert "4 more; continue with --offset 1" in shown.stderr
    assert "pump-3" in (await command(it, f"admin connections get {first.id} --tenant shop")).stdout
    (foreign,) = (await it.root.connections.list(tenant="bank")).connections
    with pytest.raises(ResourceNotFound):
        await it.boss.connections.get(foreign.id, tenant="shop")
    with pytest.raises(InvalidArgument, match="cannot sort by 'size'"):
        await it.boss.connections.list(tenant="shop", page=PageRequest(sort="size"))


@extended
async def test_all_lists_check_their_tenant_and_namespace_alike(it):
    admin = it.root
    lists = admin.groups.list, admin.queues.summaries, admin.devices.list, admin.transactions.list
    for listed in (*lists, admin.schemas.subjects):
        assert (await listed(tenant="shop", namespace=SALES)).page.total == 0
        with pytest.raises(InvalidArgument, match="bank/vault is not in the tenant 'shop'"):
            await listed(tenant="shop", namespace="bank/vault")
        for wrong in ({"tenant": SALES}, {"namespace": "shop"}):
            with pytest.raises(InvalidArgument):
                await listed(**wrong)
    shown = await command(it, "admin queues list --tenant shop --namespace bank/vault")
    assert "bank/vault is not in the tenant 'shop'" in str(shown.exception)


@extended
async def test_a_brokers_samples_measure_the_rates_of_its_connections(it):
    broker = it.nodes[0].broker
    one = broker.connections.add("mqtt", Address("10.0.0.1", 1), None, is_encrypted=False)
    broker.connections.admit(one, Principal("peer", "app"), "shop")
    one.uses["shop"].count_out(100, 1)

    await broker.history.sample()
    assert one.uses["shop"].rates[2] > 0
    await broker.history.sample()
    assert one.uses["shop"].rates[2] == 0


@extended
async def test_roles_have_all_their_permissions_and_none_of_another_tenant(it):
    await it.boss.permissions.grant("staff", ["consume"], topic=ORDERS)
    await it.boss.permissions.set_patterns(SALES, PatternPermission("ann", read="^jobs"))
    await it.boss.acls.create(SALES, [Acl("User:*", "read", "topic", "pay", permission="deny")])

    own, whole = await it.boss.access.roles(tenant="shop"), await it.root.access.roles()
    held = await it.boss.access.permissions_of("ann", tenant="shop")

    assert [(x.role, x.stored, x.groups, x.permissions) for x in own.roles] == [
        ("app", False, (), 1),
        ("boss", False, (), 1),
        ("staff", False, (), 1),
        (ANN, True, ("staff",), 1),
    ]
    assert {x.role: x.permissions for x in whole.roles if x.role in ("app", "banker")} == {
        "app": 2,
        "banker": 1,
    }
    assert [x.role for x in whole.roles if x.superuser] == ["root"]
    assert [(one.holder, one.direct) for one in held.permissions] == [
        ("staff", False),
        ("*", False),
        ("ann", True),
    ]
    assert "bank" not in repr(await it.boss.access.permissions_of("app", tenant="shop"))
    assert (await rest(it, "access/roles?search=ann"))["page"]["matching"] == 1
    assert "^jobs" in str(await rest(it, "access/permissions?user=ann"))
    assert "staff" in (await command(it, "admin access roles --tenant shop")).stdout
    shown = await command(it, "admin access permissions-of ann --tenant shop")
    assert "a grant to consume on the topic orders" in shown.stdout
    for call in (
        it.boss.access.roles(),
        it.boss.access.permissions_of("app", tenant="bank"),
        it.boss.access.refusals(tenant="bank"),
        it.boss.access.explain("app", AccessQuestion("consume", "bank/vault/any")),
    ):
        with pytest.raises(Unauthorized):
            await call
    path = "/admin/v2/tenants/shop/access/explanation?user=app&action=consume&name=bank/vault/x"
    status, text = await get(it.nodes[0], path, bearer("boss"))
    assert (status, "ask it there" in text) == (412, True)


@extended
async def test_each_command_of_an_explanation_grants_what_was_missing(it):
    await it.boss.permissions.set_patterns(SALES, PatternPermission("rabbit", "^tmp", "", "^a"))
    questions = [
        ("ann", AccessQuestion("consume", "orders", SALES, subscription="it's; mine")),
        ("pump", AccessQuestion("publish-mqtt", "plant/7/heat", SALES)),
        ("rabbit", AccessQuestion("configure-queue", "jobs.(eu)", SALES)),
        ("rabbit", AccessQuestion("publish-exchange", "events", SALES)),
        ("rabbit", AccessQuestion("bind-queue", "jobs", SALES)),
        ("kafka", AccessQuestion("join-group", "billing", SALES)),
        ("ann", AccessQuestion("administer", "shop")),
    ]
    for user, question in questions:
        (check,) = (await it.boss.access.explain(user, question)).checks
        assert not check.allowed, question
        assert (await command(it, check.commands[0])).exit_code == 0

        async def is_allowed(user=user, question=question) -> bool:
            return (await it.boss.access.explain(user, question)).allowed

        await eventually(is_allowed, True)
    other = AccessQuestion("configure-queue", "jobsx(eu)", SALES)
    assert not (await it.boss.access.explain("rabbit", other)).allowed


@extended
async def test_an_explanation_names_the_rule_that_decides(it):
    await it.boss.topics.create(ORDERS)
    topic = filter_grant_topic("plant/{client}/#", f"{SALES}/mqtt")
    await it.boss.permissions.grant("pump", ["produce"], topic=topic)
    await it.boss.acls.create(
        SALES, [Acl("User:eu", "write", "topic", "ord", "prefixed", host="10.0.0.1")]
    )

    async def reason(
        user: str, action: str, name: str, client_id: str = "", **more
    ) -> tuple[bool, str]:
        question = AccessQuestion(action, name, SALES, client_id=client_id)
        last = (await it.boss.access.explain(user, question, **more)).checks[-1]
        return last.allowed, last.reason

    by_acl = "for 'eu', an ACL allows write on topic names that start with 'ord', from 10.0.0.1"
    eu = {"groups": ["eu"], "host": "10.0.0.1"}
    await eventually(lambda: reason("bob", "publish", "orders", **eu), (True, by_acl))
    assert not (await reason("bob", "publish", "orders", groups=["eu"]))[0]
    assert not (await reason("bob", "publish", "orders-new", **eu))[0]
    assert await reason("boss", "publish", "orders") == (True, "'boss' administers the tenant")
    assert "'plant/{client}/#'" in (await reason("pump", "publish-mqtt", "plant/7/a", "7"))[1]
    assert not (await reason("pump", "publish-mqtt", "plant/8/a", "7"))[0]
    assert (await rest(it, f"access/explanation?user=app&action=publish&name={ORDERS}"))["allowed"]
    shown = await command(it, f"admin access explain ann consume {ORDERS} --group billing")
    assert (shown.exit_code, shown.stdout.count(f"{ANN} may not")) == (1, 2)
    for question in (
        AccessQuestion("fly", "orders", SALES),
        AccessQuestion("publish", "orders", SALES, group="billing"),
        AccessQuestion("publish-mqtt", "plant/#", SALES),
        AccessQuestion("consume-queue", "jobs", "shop"),
    ):
        with pytest.raises(InvalidArgument):
            await it.boss.access.explain("ann", question)


@extended
async def test_doctor_reports_a_series_of_refusals_only_to_its_tenant(it):
    async def problems(admin) -> list[str]:
        return [one.problem for one in await admin.diagnose() if one.code == "access_refused"]

    def refuse(tenant: str) -> None:
        caller = Principal("ipv4:10.0.0.1:1", problem="bad", claimed=(tenant, "x"), protocol="mqtt")
        it.nodes[1].broker.access.refusals.add(caller, LOGIN, Resource(), Unauthorized("bad"))

    for _ in range(3):
        assert await problems(it.root) == []
        refuse("bank")
        await get(it.nodes[0], "/console/")

    assert await problems(it.root) == ["the MQTT client of user 'x' at 10.0.0.1 is refused: bad"]
    assert await problems(it.boss) == []
    assert await rest(it, "access/refused") == []


def test_refusals_of_one_cause_are_one_finding_and_those_of_release_0_3_are_kept():
    old = [
        Refusal("app", f"10.0.0.{x}", "topics.produce", ORDERS, "no; ask", 2, 1) for x in range(5)
    ]
    many = [
        Refusal(f"app{x}", "h", "topics.produce", ORDERS, "no", 1, 1) for x in range(MAX_FINDINGS)
    ]

    first, *_, last = of_refusals([*many, *old])

    assert first.problem.endswith("10.0.0.2 and 2 more hosts is refused: no")
    assert first.command == "magnetar admin access refused"
    assert last.problem == "clients are refused for 1 more reason"


def test_a_client_without_credentials_gets_the_remedy_of_its_protocol():
    reason = f"{NO_CREDENTIALS}; set MAGNETAR_TOKEN"
    one = Refusal("", "h", LOGIN, "the cluster", reason, 3, 1, "b1", "kafka", cause="credentials")

    (found,) = of_refusals([one])

    assert found.problem == "the Kafka client at h is refused: it sends no credentials"
    assert "security.protocol" in found.remedy
