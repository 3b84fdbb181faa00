"""A superuser exports users, and an import elsewhere gives them the same passwords and groups."""

import asyncio
from dataclasses import replace
from random import Random

import aiohttp
import pytest
from typer.testing import CliRunner

from magnetar import AuthenticationBasic, Client
from magnetar.cli.app import app as cli
from magnetar.errors import InvalidArgument, Unauthorized
from metadata.users import Password
from tenants.exported_hashes import exported_hash, passwords_of
from tenants.passwords import derive_password
from tests.broker.access.guarded import KEY, access, bearer, client, prepare
from tests.broker.access.passwords import MOSQUITTO_6, PATIENT, role_of

GOOD = derive_password("secret", Random(1))


@pytest.fixture
async def node(made):
    async with made.broker("b1", access=access(limits=PATIENT)) as one:
        await prepare(one)
        yield one


async def test_an_import_of_an_export_gives_the_same_users(node, tmp_path, monkeypatch) -> None:
    async def run(*words: str) -> str:
        line = ["admin", "users", *words, "--url", f"magnetar://{node.address}"]
        env = {"MAGNETAR_TOKEN": KEY.sign({"sub": "root"})}
        result = await asyncio.to_thread(CliRunner().invoke, cli, line, None, env)
        return str(result.exception or result.stdout)

    monkeypatch.setattr("broker.protocols.rpc.administration.user_calls.PAGE_EXPORTED", 1)
    file = tmp_path / "users.json"
    async with client(node, "root") as root:
        users = root.admin.users
        await users.create("alice", "old", tenant="shop", groups=["fleet"])
        await users.set_password("alice", "new", tenant="shop", keep_previous=True)
        await users.create_from_hash("bob", MOSQUITTO_6, tenant="shop")
        await users.create("alice", "another", tenant="public")

        assert "exported: 2" in await run("export", str(file), "--tenant", "shop")
        assert "name a new file" in await run("export", str(file), "--tenant", "shop")
        assert "1; already existed: 1" in await run("import", str(file), "--tenant", "public")
        assert (await users.get("alice", tenant="public")).groups == ()
        assert "imported: 2" in await run("import", str(file), "--tenant", "public", "--overwrite")

        assert await users.export(tenant="public") == await users.export(tenant="shop")

        clear = tmp_path / "definitions.json"
        clear.write_text('{"users": [{"name": "bob", "password": "clear", "groups": ["ops"]}]}')
        assert "imported: 1" in await run("import", str(clear), "--tenant", "shop", "--overwrite")
        assert (await users.get("bob", tenant="shop")).groups == ("ops",)
    assert await role_of(node, "shop/bob", "clear")
    assert file.stat().st_mode & 0o777 == 0o600
    for name, password in [("alice", "old"), ("alice", "new"), ("bob", "test12")]:
        assert await role_of(node, f"public/{name}", password) == f"tenant:public/{name}"
    assert not await role_of(node, "public/alice", "another")


async def test_only_a_superuser_exports(node) -> None:
    async with client(node, "boss") as boss:
        await boss.admin.users.create("alice", "secret", tenant="shop")
        with pytest.raises(Unauthorized, match="superusers"):
            await boss.admin.users.export(tenant="shop")
    users = f"http://{node.admin_address}/admin/v2/tenants/shop/users"
    async with aiohttp.ClientSession(headers={"Authorization": bearer("root")}) as http:
        assert (
            await http.get(f"{users}/alice/export", headers={"Authorization": bearer("boss")})
        ).status == 403
        exported = await (await http.get(f"{users}/alice/export")).json()
        assert (await http.put(f"{users}/copy", json=exported)).ok
    assert await role_of(node, "shop/copy", "secret")


async def test_an_export_is_audited_without_its_hashes(node, caplog) -> None:
    caplog.set_level("INFO", "audit")
    async with client(node, "root") as root:
        await root.admin.users.create("alice", "secret", tenant="shop")
        await root.admin.users.export(tenant="shop")
    path = "/admin/v2/tenants/shop/users/alice"
    async with aiohttp.ClientSession(headers={"Authorization": bearer("root")}) as http:
        for one in (path, f"{path}/export"):
            assert (await http.get(f"http://{node.admin_address}{one}")).ok

    assert 'ExportUsers: tenant: "shop" by root' in caplog.text
    assert f"GET {path}/export by root" in caplog.text
    assert f"GET {path} by" not in caplog.text and "$magnetar$" not in caplog.text


async def test_a_tenants_user_learns_the_remedy_for_a_refusal(node) -> None:
    async with client(node, "root") as root:
        await root.admin.users.create("alice", "secret", tenant="shop")
    login = AuthenticationBasic("shop/alice", "secret")
    async with Client(f"magnetar://{node.address}", authentication=login) as alice:
        with pytest.raises(Unauthorized, match="on tenant shop, which is for superusers"):
            await alice.admin.users.export(tenant="shop")
        with pytest.raises(Unauthorized, match="use a namespace of that tenant"):
            await alice.create_producer("orders")


@pytest.mark.parametrize(
    "hashed",
    [
        exported_hash((GOOD,))[:-8],
        exported_hash((GOOD,) * 3),
        exported_hash((Password(),)),
        exported_hash((Password(GOOD.verifiers[:1] * 2),)),
        exported_hash((replace(GOOD, imported_hash=MOSQUITTO_6),)),
        exported_hash((Password(imported_hash="$7$999999$AAAA$AAAA"),)),
        *(
            exported_hash((Password((replace(GOOD.verifiers[0], **change),)),))
            for change in ({"iterations": 10**9}, {"stored_key": b""}, {"mechanism": "MD5"})
        ),
        "$magnetar$é",
    ],
    ids=range(10),
)
def test_a_damaged_or_expensive_export_is_refused(hashed) -> None:
    with pytest.raises(InvalidArgument):
        passwords_of(hashed)
