"""The clusters that a tenant may use, through the SDK, the command line and REST."""

import asyncio
import json

import aiohttp
import pytest
from typer.testing import CliRunner

from magnetar.cli.app import app
from magnetar.errors import InvalidArgument, ResourceInUse, ResourceNotFound, Unauthorized
from tests.broker.access.guarded import SECRET, access, client, prepare
from tests.broker.peers.sites import sites
from tests.broker.protocols.http.rest.world import Rest
from tests.support.cluster import InProcessCluster

pytestmark = pytest.mark.extended


async def test_the_clusters_are_replaced_and_the_rest_of_the_tenant_stays():
    async with sites("east", "west") as (east, _):
        tenants = east.admin.tenants
        made = await tenants.create("shop", admin_roles=["boss"], properties={"plan": "gold"})

        for clusters in (("east", "west"), ("east",), ()):
            changed = await tenants.set_allowed_clusters("shop", clusters)

            assert changed.allowed_clusters == clusters
            assert (changed.admin_roles, changed.properties) == (made.admin_roles, made.properties)
            assert await tenants.get("shop") == changed


async def test_the_sdk_and_rest_refuse_an_unknown_cluster():
    unknown = "unknown cluster mars; known clusters: east"
    async with sites("east") as (east,), aiohttp.ClientSession() as http:
        tenants, rest = east.admin.tenants, Rest(east.node, http)
        before = await tenants.create("shop", allowed_clusters=["east"])
        clusters = ["east", "mars"]

        with pytest.raises(InvalidArgument, match=unknown):
            await tenants.set_allowed_clusters("shop", clusters)
        with pytest.raises(InvalidArgument, match=unknown):
            await tenants.create("bank", allowed_clusters=clusters)
        for method, path in (("POST", "tenants/shop"), ("PUT", "tenants/bank")):
            _, refusal = await rest(method, path, {"allowedClusters": clusters})
            assert unknown in refusal["reason"]

        assert await tenants.get("shop") == before
        assert "bank" not in await tenants.list()


async def test_mistakes_are_refused_and_change_nothing():
    async with sites("east", "west") as (east, _):
        tenants = east.admin.tenants
        before = await tenants.create("shop", allowed_clusters=["east", "west"])
        await east.admin.namespaces.create("shop/sales", {"replication_clusters": "east,west"})

        for tenant, clusters, kind, text in [
            ("shop", ["east"], ResourceInUse, "shop/sales is replicated to west"),
            ("shop", "", InvalidArgument, "must be a list"),
            ("shop", [""], InvalidArgument, "unknown cluster"),
            ("bank", [], ResourceNotFound, "bank"),
        ]:
            with pytest.raises(kind, match=text):
                await tenants.set_allowed_clusters(tenant, clusters)

        assert await tenants.get("shop") == before


async def test_only_a_superuser_sets_the_clusters(monkeypatch):
    monkeypatch.setenv("CLUSTER_KEY", SECRET)
    async with InProcessCluster() as cluster, cluster.broker("b1", access=access()) as node:
        await prepare(node)
        async with client(node, "boss") as boss, client(node, "root") as root:
            with pytest.raises(Unauthorized):
                await boss.admin.tenants.set_allowed_clusters("shop", [])
            await root.admin.tenants.set_allowed_clusters("shop", [])


async def test_the_command_sets_the_clusters_or_allows_all():
    async with sites("east", "west") as (east, _):
        await east.admin.tenants.create("shop")

        async def set_clusters(words: str):
            command = f"admin tenants set-clusters shop {words} --url {east.url}"
            result = await asyncio.to_thread(CliRunner().invoke, app, command)
            return result, (await east.admin.tenants.get("shop")).allowed_clusters

        result, stored = await set_clusters("east west --json")
        assert json.loads(result.stdout) == {"tenant": "shop", "allowed_clusters": ["east", "west"]}
        assert stored == ("east", "west")

        result, stored = await set_clusters("mars")
        assert result.exit_code and stored == ("east", "west")

        result, stored = await set_clusters("")
        assert (result.stderr, stored) == ("tenant shop may use all clusters\n", ())
