"""The SDK, the command line and REST manage the same ACLs."""

import asyncio
import json

import aiohttp
import pytest
from typer.testing import CliRunner

from magnetar.admin.acl_values import Acl, AclFilter
from magnetar.cli.app import app
from magnetar.errors import InvalidArgument, ResourceNotFound, Unauthorized
from tests.broker.access.guarded import ORDERS, access, bearer, client, get, prepare

SALES = "shop/sales"
READ = Acl("User:svc", "read", "topic", "ord", "prefixed")
DENIAL = Acl("User:app", "all", "topic", "orders", permission="deny")


async def test_the_sdk_manages_acls_that_hold_at_every_broker(made):
    async with (
        made.broker("b1", access=access()) as node,
        made.broker("b2", access=access()) as other,
    ):
        await prepare(node)
        async with client(node, "boss") as boss, client(other, "app") as producer:
            await boss.admin.topics.create(ORDERS)
            await (await producer.create_producer(ORDERS)).send(b"x")
            await boss.admin.acls.create(SALES, [READ, DENIAL, READ])
            assert await boss.admin.acls.list(SALES) == (DENIAL, READ)
            with pytest.raises(Unauthorized, match="an ACL denies"):
                async with asyncio.timeout(30):
                    while True:
                        await producer.admin.topics.stats(ORDERS)
            assert not (await producer.admin.topics.list(SALES)).topics
            for path in ("/admin/v2/doctor", f"/admin/v2/namespaces/{SALES}/topics"):
                status, text = await get(other, path, bearer("app"))
                assert (status, "orders" in text) == (200, False)
            with pytest.raises(InvalidArgument, match="use one of allow, deny"):
                await boss.admin.acls.delete(SALES, AclFilter(permission="denied"))
            assert await boss.admin.acls.delete(SALES, AclFilter(permission="deny")) == (DENIAL,)

            async with client(node, "root") as root:
                await root.admin.topics.delete(ORDERS, force=True)
                await root.admin.namespaces.delete(SALES)
            with pytest.raises(ResourceNotFound):
                await boss.admin.acls.list(SALES)
            await boss.admin.namespaces.create(SALES)
            assert await boss.admin.acls.list(SALES) == ()


async def test_the_command_line_and_rest_manage_acls(made):
    async with made.broker("b1") as node:

        async def run(line: str):
            arguments = ["admin", "acls", *line.split(), "--url", f"magnetar://{node.address}"]
            return await asyncio.to_thread(CliRunner().invoke, app, arguments)

        async def rest(method: str, query: str = "", body=None):
            url = f"http://{node.admin_address}/admin/v2/namespaces/public/default/acls{query}"
            async with aiohttp.request(method, url, json=body) as response:
                return response.status, await response.text()

        assert not (
            await run("create public/default User:a read,write topic t --prefixed --deny")
        ).exit_code
        group = {"principal": "User:b", "operation": "read", "resourceType": "group", "name": "g"}
        assert (await rest("POST", body=[group | {"permision": "deny"}]))[0] == 400
        assert (await rest("POST", body=[group]))[0] == 204
        _, found = await rest("GET", "?patternType=match&name=t1")
        assert [(x["operation"], x["permission"]) for x in json.loads(found)] == [
            ("read", "deny"),
            ("write", "deny"),
        ]

        assert (await run("delete public/default")).exit_code == 2
        for query, status in (("", 412), ("?permission=deny&principle=User:b", 400)):
            assert (await rest("DELETE", query))[0] == status
        assert len(json.loads((await rest("DELETE", "?operation=write"))[1])) == 1
        assert "User:a" in (await run("delete public/default --principal User:a")).output
        listed = json.loads((await run("list public/default --json")).output)
        assert [one["principal"] for one in listed] == ["User:b"]
