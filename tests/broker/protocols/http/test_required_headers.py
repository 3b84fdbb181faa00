"""The headers that HTTP demands for a status."""

import aiohttp

from broker.protocols.http.credentials import REGISTRY
from tests.support.cluster import InProcessCluster

ALLOWED = {
    ("POST", "/api/overview"): "GET",
    ("PUT", f"{REGISTRY}public/default/subjects"): "GET",
    ("PUT", "/admin/v2/clusters"): "GET",
    ("POST", "/admin/v2/persistent/public/default/t/terminate/partitions"): "",
}


async def test_each_405_names_the_allowed_methods():
    async with InProcessCluster() as made, made.broker("b1") as node:
        url = f"http://{node.admin_address}"
        async with aiohttp.request("PUT", f"{url}/admin/v2/persistent/public/default/t") as got:
            assert got.ok

        for (method, path), allowed in ALLOWED.items():
            async with aiohttp.request(method, url + path) as got:
                assert (got.status, got.headers.get("Allow")) == (405, allowed), path
