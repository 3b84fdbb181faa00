"""A caller without permission is refused before its body is read, and a size before parsing."""

import asyncio
import json
import re
from unittest.mock import Mock

import aiohttp
import pytest

from broker.protocols.http.console.serving import ACTIONS
from broker.protocols.http.credentials import REGISTRY
from broker.protocols.http.rabbitmq.routes import ROUTES as MANAGEMENT_ROUTES
from broker.protocols.http.registry.routes import ROUTES as REGISTRY_ROUTES
from broker.protocols.http.rest.routes import ROUTES as REST_ROUTES
from broker.service.administration.definitions import importer
from magnetar.errors import NotOwner, Unauthorized
from serverlib.json_values import has_more_values
from tests.broker.access.conftest import made
from tests.broker.access.guarded import access, bearer, client

pytestmark = pytest.mark.extended

__all__ = ["made"]

PARTS = {"tenant": "public", "namespace": "default", "vhost": "%2F", "domain": "persistent"}


@pytest.fixture
async def node(made):
    async with made.broker("b1", access=access()) as running:
        yield running


def requests_with_bodies():
    """Yield each method and path, and whether only the body names the resource."""
    for routes in REST_ROUTES.values():
        for route in routes:
            yield route.method, route.path, route.subscription is not None
    for route in MANAGEMENT_ROUTES:
        yield route.method, f"/api/{route.path}", False
    for route in REGISTRY_ROUTES:
        yield route.method, f"{REGISTRY}public/default/{route.path}", False
    query = "tenant=public&namespace=public/default&topic=t&subscription=s&group=g"
    for name, action in ACTIONS.items():
        yield (
            "POST",
            f"/console/{name}?{query}",
            action.resource is not None or name == "delete-retained",
        )


async def status_without_body(node, method, path, authorization):
    reader, writer = await asyncio.open_connection(node.admin_address.host, node.admin_address.port)
    writer.write(
        f"{method} {path} HTTP/1.1\r\nHost: {node.admin_address}\r\nAuthorization: {authorization}"
        "\r\nContent-Type: application/json\r\nContent-Length: 1000\r\n\r\n".encode()
    )
    try:
        async with asyncio.timeout(20):
            return int((await reader.readline()).split()[1])
    except TimeoutError:
        return "waits for the body"
    finally:
        writer.close()


@pytest.mark.parametrize("role", ["", "stranger"])
async def test_every_route_refuses_without_waiting_for_the_body(node, role):
    statuses = {}
    for method, pattern, needs_body in requests_with_bodies():
        if method in ("POST", "PUT") and not (role and needs_body):
            path = re.sub(r"\{(\w+)\}", lambda part: PARTS.get(part[1], "1"), pattern)
            authorization = bearer(role) if role else "Bearer wrong"
            statuses[method, path] = await status_without_body(node, method, path, authorization)
    refusals = (401, 403) if role else (401, 303)  # the console redirects to its sign-in page
    assert len(statuses) > 100
    assert {key: status for key, status in statuses.items() if status not in refusals} == {}


async def test_definitions_of_a_stranger_are_not_parsed(node, monkeypatch):
    monkeypatch.setattr(importer, "parse_json", None)
    async with client(node, "stranger") as stranger:
        with pytest.raises(Unauthorized, match="nothing was changed"):
            await stranger.admin.exchanges.import_definitions({"queues": []})


@pytest.mark.parametrize(
    "path",
    ["/api/definitions", "/api/queues/%2F/q/get", f"{REGISTRY}public/default/subjects/t-value"],
)
async def test_values_are_counted_before_they_are_parsed(node, monkeypatch, path):
    monkeypatch.setattr(importer, "MAX_VALUES", 100_000)
    headers = {"Authorization": bearer("root"), "Content-Type": "application/json"}
    url = f"http://{node.admin_address}{path}"
    async with aiohttp.request("POST", url, data="[" + "0," * 100_000, headers=headers) as got:
        assert (got.status, "more than 100,000 values" in await got.text()) == (400, True)


def test_text_counts_as_one_value():
    text = json.dumps(['",[{\\'] * 3_000 + [0] * 3_000)
    assert (has_more_values(text, 5_999), has_more_values(text, 6_000)) == (True, False)


def test_only_few_large_documents_are_in_memory():
    imports = importer.DefinitionsImporter(Mock())
    for _ in range(2):
        with imports.admitted(2 << 20), imports.admitted(2 << 20), imports.admitted(1_000):
            third = imports.admitted(2 << 20)
            with pytest.raises(NotOwner, match="large imports"):
                third.__enter__()
