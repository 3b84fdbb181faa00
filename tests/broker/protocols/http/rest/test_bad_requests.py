"""Requests that cannot be served, and those that are merely written oddly."""

import asyncio
import io

import pytest

from tests.broker.protocols.http.rest.world import rest

SPACE = "namespaces/public/default"
TTL = f"{SPACE}/messageTTL"
JSON = {"Content-Type": "application/json"}


@pytest.mark.parametrize(
    "method, path, more, status, says",
    [
        ("POST", TTL, {"data": "{", "headers": JSON}, 400, "Invalid JSON"),
        ("POST", TTL, {"data": b"\xc3(", "headers": JSON}, 400, "UTF-8"),
        ("POST", TTL, {"data": "[1]", "headers": JSON}, 400, "valid integer"),
        ("POST", TTL, {}, 400, "valid integer"),
        ("POST", TTL, {"data": {"a": "b"}}, 415, "application/json"),
        ("POST", TTL, {"data": io.BytesIO(bytes(2 << 20)), "headers": JSON}, 413, "size"),
        ("POST", f"{TTL}/more", {}, 404, "/docs"),
        ("PATCH", TTL, {}, 405, "DELETE, GET, POST"),
        ("PUT", "tenants/..", {}, 412, "letters"),
        ("PUT", "tenants/%2e%2e", {}, 412, "letters"),
        ("PUT", "tenants/a%2fb", {}, 412, "letters"),
        ("PUT", "tenants/%D0%BC%D0%B0%D0%B3", {}, 412, "letters"),
        ("PUT", "tenants/a/../b", {}, 404, "%2F"),
        ("PUT", "persistent/public/default/a%2Fb", {}, 412, "tenant/namespace/topic"),
        ("PUT", "persistent/public/default/%2e%2e", {}, 412, "without spaces or slashes"),
        ("GET", "persistent/public/default/a/ledger/x/entry/1", {}, 400, "valid integer"),
        ("GET", "persistent/public/default?pageSize=0", {}, 412, "pageSize"),
        (
            "POST",
            "namespaces/public/default/deduplication",
            {"json": False, "headers": {"Sec-Fetch-Site": "cross-site"}},
            403,
            "another site",
        ),
        ("GET", "schemas/public/default/a/schema", {}, 404, "has no schema"),
        ("GET", "/admin/v3/functions/public/default", {}, 501, "functions"),
        ("PATCH", "tenants/functions", {}, 405, "use DELETE"),
        ("GET", "namespaces/schemas/functions/nothing", {}, 404, "/docs"),
        ("PUT", "clusters", {"json": {}}, 405, "use GET"),
        ("PUT", "persistent/public/default/%ff", {}, 412, "UTF-8"),
        ("GET", "namespaces/public%2Fdefault/x/retention", {}, 412, "letters"),
        ("POST", TTL, {"json": True}, 400, "a number"),
        ("POST", TTL, {"json": -5}, 412, "greater than or equal to 0"),
        (
            "PUT",
            "tenants/shop",
            {"json": {"allowedClusters": ["eu"]}},
            412,
            "known clusters: standalone",
        ),
        ("POST", f"{SPACE}/replication", {"json": ["eu"]}, 403, "standalone"),
        ("POST", f"{SPACE}/maxProducersPerTopic", {"json": -1}, 412, "greater"),
        (
            "POST",
            f"{SPACE}/dispatchRate",
            {"json": {"relativeToPublishRate": True}},
            400,
            "relative",
        ),
        (
            "POST",
            f"{SPACE}/persistence",
            {
                "json": {
                    "bookkeeperEnsemble": 1,
                    "bookkeeperWriteQuorum": 2,
                    "bookkeeperAckQuorum": 1,
                }
            },
            400,
            "above ensemble_size",
        ),
        (
            "POST",
            f"{SPACE}/autoTopicCreation",
            {"json": {"allowAutoTopicCreation": True, "defaultNumPartitions": 3}},
            400,
            "do not match",
        ),
        ("PUT", "persistent/public/default/a/partitions", {"json": 0}, 406, "at least 1"),
        (
            "PUT",
            "namespaces/public/new",
            {
                "json": {
                    "auth_policies": {
                        "destination_auth": {"public/default/a": {"app": ["consume"]}}
                    }
                }
            },
            412,
            "not a topic of public/new",
        ),
    ],
)
async def test_a_refusal_says_what_to_do(
    method: str, path: str, more: dict, status: int, says: str
) -> None:
    async with rest() as call:
        found, answer = await call(method, path, **more)
        assert (found, says in answer["reason"]) == (status, True), (found, answer)
        assert await call("GET", "tenants") == (200, ["public"])
        assert await call("GET", "persistent/public/default") == (200, [])
        assert await call("GET", "namespaces/public") == (200, ["public/default"])
        assert await call("GET", f"{SPACE}/policies") == (200, {})


@pytest.mark.parametrize(
    "content, headers",
    [
        (b"\xef\xbb\xbf60", JSON),
        ('"60"'.encode("utf-16"), JSON),
        (b" 60\r\n", {"Content-Type": "Application/JSON; charset=UTF-8"}),
    ],
)
async def test_json_as_people_send_it(content: bytes, headers: dict) -> None:
    async with rest() as call:
        assert await call("POST", TTL, data=content, headers=headers) == (204, "")
        assert await call("GET", TTL) == (200, 60)


async def test_unknown_fields_without_a_value_are_passed_over() -> None:
    async with rest() as call:
        sent = {"retentionTimeInMinutes": "60", "retentionSizeInMB": 1, "new": []}
        assert (await call("POST", "namespaces/public/default/retention", sent))[0] == 204
        found = (await call("GET", "namespaces/public/default"))[1]["retention_policies"]
        assert found == {"retentionTimeInMinutes": 60, "retentionSizeInMB": 1}


async def test_of_two_edits_at_once_neither_is_lost() -> None:
    async with rest() as call:
        made = await asyncio.gather(
            *(call("PUT", "tenants/shop", {"adminRoles": [str(number)]}) for number in range(4))
        )
        assert sorted(status for status, _ in made) == [204, 409, 409, 409]
        await asyncio.gather(
            call("POST", TTL, 60), call("POST", "namespaces/public/default/deduplication", False)
        )
        assert (await call("GET", "namespaces/public/default/policies"))[1] == {
            "message_ttl_ms": 60_000,
            "deduplication": False,
        }
