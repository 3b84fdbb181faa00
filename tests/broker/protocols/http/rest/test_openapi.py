"""The OpenAPI document describes exactly the routes that are served."""

import pytest
from openapi_spec_validator import validate

from broker.protocols.http.rest.path_parts import PLACEHOLDER, path_pattern
from broker.protocols.http.rest.routes import ROUTES
from tests.broker.protocols.http.rest.world import rest

ALL = [route for routes in ROUTES.values() for route in routes]


def example_of(path: str) -> str:
    return PLACEHOLDER.sub("1", path.replace("{domain}", "persistent"))


@pytest.mark.extended
async def test_document_and_routes_are_the_same() -> None:
    async with rest() as call:
        _, document = await call("GET", "/openapi.json")
        for path, methods in document["paths"].items():
            async with call.http.options(call.base + example_of(path)) as reply:
                assert {*methods} <= {*reply.headers["Allow"].lower().split(", ")}, path

    validate(document)
    described = [(method, path) for path, one in document["paths"].items() for method in one]
    assert sorted(described) == sorted((route.method.lower(), route.path) for route in ALL)
    names = [call["operationId"] for one in document["paths"].values() for call in one.values()]
    assert len(names) == len({*names})


async def test_a_field_that_responses_omit_when_it_is_null_is_not_required() -> None:
    path = "/admin/v2/tenants/{tenant}/usage"
    async with rest() as call:
        _, document = await call("GET", "/openapi.json")
        _, usage = await call("GET", path.format(tenant="public"))

    [content] = document["paths"][path]["get"]["responses"]["200"]["content"].values()
    assert {*content["schema"]["required"]} == {*usage} < {*content["schema"]["properties"]}
    assert "subject" not in document["components"]["schemas"]["Finding"]["required"]


def test_no_route_is_hidden_by_an_earlier_one() -> None:
    for route in ALL:
        assert route is next(
            one
            for one in ALL
            if one.method == route.method
            and path_pattern(one.path).fullmatch(example_of(route.path))
        )
