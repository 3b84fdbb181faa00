"""What the console, `doctor` and RabbitMQ's API do about users and their rights, in one cluster."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp
import pytest
import pytest_asyncio

from magnetar.admin.acl_values import Acl, PatternPermission
from metadata.users import UserRecord, UserRepository
from tests.broker.protocols.http.console.world import (
    PASSWORD,
    Visitor,
    World,
    in_process,
    namespace_of,
    tenant_of,
)
from tests.broker.protocols.http.rest.world import token_of
from tests.support.waiting import eventually

pytestmark = [pytest.mark.extended, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[World]:
    async with in_process(tmp_path_factory.mktemp("console")) as made:
        yield made


async def new_tenant(world: World) -> tuple[str, str]:
    topic = await world.topic()
    return tenant_of(topic), namespace_of(topic)


@asynccontextmanager
async def signed_in(world: World, name: str) -> AsyncIterator[Visitor]:
    async with Visitor(world.consoles[0]) as visitor:
        assert "Signed in as" in (await visitor.sign_in(username=name, password=PASSWORD)).text
        yield visitor


async def test_a_namespaces_page_refuses_a_grant_to_a_user_of_another_tenant(world: World) -> None:
    (_, namespace), (other, _) = await new_tenant(world), await new_tenant(world)
    await world.client.admin.users.create("bob", PASSWORD, tenant=other)
    async with world.visitor("root") as root:
        form = await root.get("namespace", namespace=namespace)
        page = await root.submit(form, "grant", role=f"{other}/bob", actions="produce")
    assert page.status == 400 and f"belongs to the tenant {other}" in page.text
    assert not await world.client.admin.permissions.list(namespace=namespace)


async def test_a_tenants_user_neither_has_nor_shows_the_grant_of_the_clusters(world: World) -> None:
    (tenant, namespace), admin = await new_tenant(world), world.client.admin
    await admin.users.create("eve", PASSWORD, tenant="")
    await admin.permissions.grant("eve", ["produce"], namespace=namespace)
    await admin.users.create("eve", PASSWORD, tenant=tenant)
    for name, status in (("eve", 200), (f"{tenant}/eve", 403)):
        async with signed_in(world, name) as eve:
            assert (await eve.get("publish", topic=f"{namespace}/orders")).status == status
        async with world.visitor("root") as root:
            assert ("revoke-grant" in (await root.get("user", name=name)).html) == (status == 200)
    listed = (await admin.access.roles(tenant=tenant)).roles
    assert {x.role: x.permissions for x in listed if "eve" in x.role} == {
        "eve": 1,
        f"tenant:{tenant}/eve": 0,
    }
    assert not [one for one in await admin.diagnose() if one.code == "permission_shared"]


async def test_rabbitmqs_api_keeps_two_users_of_one_name_apart(world: World) -> None:
    (tenant, namespace), admin = await new_tenant(world), world.client.admin
    await admin.users.create("ida", PASSWORD, tenant="")
    await admin.permissions.grant("ida", ["admin"], tenant=tenant)
    of_cluster = PatternPermission("ida", read="theirs")
    await admin.permissions.set_patterns(namespace, of_cluster)
    api, host = world.consoles[0].replace("console", "api"), namespace.replace("/", "%2F")
    user = f"{api}users/{tenant}%2Fida"
    headers = {"Authorization": f"Bearer {token_of('root')}"}
    async with aiohttp.ClientSession(headers=headers, raise_for_status=True) as http:
        await http.put(user, json={"password": PASSWORD, "tags": ""})
        own = {"configure": "", "write": "", "read": "own"}
        await http.put(f"{api}permissions/{host}/ida", json=own)
        assert len(await admin.permissions.list_patterns(namespace=namespace)) == 2
        await http.delete(user)
    assert await admin.permissions.list_patterns(namespace=namespace) == (of_cluster,)
    assert "ida" in (await admin.tenants.get(tenant)).admin_roles


async def test_definitions_keep_two_users_of_one_name_apart(world: World) -> None:
    (tenant, namespace), admin = await new_tenant(world), world.client.admin
    await admin.users.create("joe", PASSWORD, tenant="")
    await admin.permissions.grant("joe", ["admin"], tenant=tenant)
    await admin.permissions.set_patterns(namespace, theirs := PatternPermission("joe", read="x"))
    own = {"user": "joe", "vhost": namespace, "configure": "", "write": "own", "read": ""}
    document = {
        "vhosts": [{"name": namespace}],
        "users": [{"name": "joe", "password": PASSWORD, "tags": []}],
        "permissions": [own],
    }
    for _ in range(2):
        await admin.exchanges.import_definitions(document)
        assert await admin.permissions.list_patterns(namespace) == (
            theirs,
            PatternPermission(f"tenant:{tenant}/joe", write="own"),
        )
    exported = await admin.exchanges.export_definitions([namespace])
    assert exported["permissions"] == [own]
    assert [one["tags"] for one in exported["users"] if one["name"] == "joe"] == [[]]


async def test_a_new_namespace_with_a_void_grant_is_not_created(world: World) -> None:
    tenant, _ = await new_tenant(world)
    address = world.consoles[0].replace("console/", f"admin/v2/namespaces/{tenant}/new")
    body = {"auth_policies": {"namespace_auth": {"tenant:bank/bob": ["produce"]}}}
    headers = {"Authorization": f"Bearer {token_of('root')}"}
    async with aiohttp.request("PUT", address, json=body, headers=headers) as reply:
        assert "can have no rights" in await reply.text()
    assert f"{tenant}/new" not in await world.client.admin.namespaces.list(tenant)


async def test_doctor_names_each_right_that_two_users_of_0_6_share(world: World) -> None:
    (tenant, namespace), admin = await new_tenant(world), world.client.admin
    for home in ("", tenant):
        await UserRepository(world.cluster.store.open_session()).put(UserRecord(home, "max"), None)
    await admin.permissions.grant("max", ["admin"], tenant=tenant)
    await admin.permissions.grant("max", ["produce"], topic=f"{namespace}/orders")
    await admin.permissions.grant(f"{tenant}/max", ["consume"], namespace=namespace)
    await admin.permissions.set_patterns(namespace, PatternPermission("max"))
    await admin.acls.create(namespace, [Acl("User:max", "read", "group", "g")])

    async def shared() -> list[str]:
        return sorted(x.problem for x in await admin.diagnose() if x.code == "permission_shared")

    assert await shared() == [
        f"the users 'max' and '{tenant}/max' share {what}"
        for what in (
            f"a pattern permission in {namespace}",
            f"the ACL that allows read on the group 'g' in {namespace}",
            f"the grant to produce on 'orders' in {namespace}",
            f"the role of administrator in {tenant}",
        )
    ]
    await admin.users.delete("max", tenant=tenant)
    await admin.users.create("max", PASSWORD, tenant=tenant)
    await eventually(shared, [])


async def test_the_question_before_deleting_a_tenant_names_its_users(world: World) -> None:
    await world.client.admin.tenants.create("mall")
    for name in ("ann", "bob"):
        await world.client.admin.users.create(name, PASSWORD, tenant="mall")
    async with world.visitor("root") as root:
        question = await root.submit(await root.get("tenant", tenant="mall"), "delete-tenant")
    assert "It also deletes its users ann, bob." in question.text


async def test_signing_out_ends_that_session_at_every_broker(world: World) -> None:
    async def is_signed_in(console: str, padding: str = "") -> bool:
        async with Visitor(console) as copy:
            copy.http.headers["Cookie"] = f"{cookie.key}={cookie.value}{padding}"
            return "Signed in as root" in (await copy.get("tenants")).text

    async with signed_in(world, "root") as first, signed_in(world, "root") as second:
        (cookie,) = (x for x in first.http.cookie_jar if "session" in x.key)
        assert all([await is_signed_in(console) for console in world.consoles])
        await first.submit(await first.get(""), "sign-out")
        assert not any([await is_signed_in(world.consoles[0], "=" * n) for n in range(3)])
        await eventually(lambda: is_signed_in(world.consoles[1]), False)
        assert "Signed in as root" in (await second.get("")).text
        assert "Signed in as" in (await first.sign_in(username="root", password=PASSWORD)).text


@pytest.mark.parametrize("kind", ["grant", "acl", "patterns"])
async def test_connect_shows_a_namespace_in_which_the_user_has_rights(world: World, kind) -> None:
    (tenant, namespace), admin = await new_tenant(world), world.client.admin
    await admin.namespaces.create(f"{tenant}/audit")
    await admin.users.create("ann", PASSWORD, tenant=tenant, groups=["fleet"])
    if kind == "grant":
        await admin.permissions.grant("fleet", ["produce", "consume"], namespace=namespace)
    elif kind == "acl":
        await admin.acls.create(namespace, [Acl("User:ann", "all", "topic", "orders")])
    else:
        await admin.permissions.set_patterns(namespace, PatternPermission("ann"))
    async with signed_in(world, f"{tenant}/ann") as ann:
        page = await ann.get("connect")
    assert namespace in page.text
    assert "public/default" not in page.text and "audit" not in page.html


async def test_a_new_user_is_told_its_name_and_is_listed_once(world: World) -> None:
    tenant, namespace = await new_tenant(world)
    async with world.visitor(tenant) as boss:
        form = await boss.get("users", tenant=tenant)
        assert f"signs in as {tenant}/NAME" in form.text
        page = await boss.submit(form, "create-user", name="bob", password=PASSWORD)
        assert page.status == 200 and f"It signs in as {tenant}/bob." in page.text
        assert "TENANT/NAME" in (await boss.get("sign-in")).text
        for name in (f"{tenant}/bob", f"{tenant}/future"):
            await world.client.admin.permissions.grant(name, ["produce"], namespace=namespace)
            assert (await boss.get("users", tenant=tenant)).text.count(name) == 1
