"""A call is carried out as requested, or refused without any change."""

import pytest

from broker.protocols.http.rest.path_parts import PLACEHOLDER
from broker.protocols.http.rest.routes import ROUTES
from magnetar import Client
from tests.broker.protocols.http.rest.world import rest

SPACE = "namespaces/public/default"
TOPICS = "persistent/public/default"
TOPIC = f"{TOPICS}/plain"
SIZE = "backlogQuota?backlogQuotaType=destination_storage"
AGE = "backlogQuota?backlogQuotaType=message_age"
EVICT, REJECT = {"policy": "consumer_backlog_eviction"}, {"policy": "producer_exception"}
PEER = {"brokerServiceUrl": "magnetar://127.0.0.1:1"}


def retention(minutes, size):
    return {"retentionTimeInMinutes": minutes, "retentionSizeInMB": size}


WITH_REPLICATOR = "is_allow_auto_update_schema_with_replicator"
REFUSED = [
    ("DELETE", f"{SPACE}/acls?operation=read&principal=", None, 400, "principal"),
    ("DELETE", f"{TOPIC}/producerNames?idleMs=1&prefix=", None, 400, "prefix"),
    ("POST", "backups/cancel?backupId=", None, 400, "backupId"),
    ("POST", "backups/restore", {"topic": "plain", "newTopic": ""}, 400, "newTopic"),
    ("POST", f"{SPACE}/retention", {"retentionSizeInMB": 1000}, 400, "retentionTimeInMinutes"),
    ("POST", f"{SPACE}/retention", {}, 400, "retentionTimeInMinutes"),
    ("POST", f"{SPACE}/retention", {"retention_minutes": 10}, 400, "retention_minutes is unknown"),
    (
        "POST",
        f"{SPACE}/retention",
        {"retentionTimeInMinutes": 1, "retentionSizeInMb": 1},
        400,
        "did you mean retentionSizeInMB",
    ),
    ("POST", f"{SPACE}/retention", retention(0, 100), 412, "keep nothing"),
    ("POST", f"{TOPIC}/retention", retention(10_080, 0), 412, "keep nothing"),
    ("POST", f"{TOPIC}/retention?isGlobal=true", retention(1, 1), 501, "isGlobal"),
    ("PUT", "namespaces/public/new", {"retention_policies": retention(-1, 0)}, 412, "keep nothing"),
    ("PUT", "namespaces/public/new", {"retention_policies": {"minutes": 1}}, 400, "minutes"),
    ("PUT", "namespaces/public/new", {"resource_group_name": "a"}, 501, "resource_group_name"),
    ("PUT", "namespaces/public/new", {"subscription_auth_mode": "Prefix"}, 501, "Prefix"),
    (
        "PUT",
        "namespaces/public/new",
        {"auth_policies": {"subscription_auth_roles": {"s": ["a"]}}},
        501,
        "subscription_auth_roles",
    ),
    (
        "PUT",
        "namespaces/public/new",
        {
            "backlog_quota_map": {
                "destination_storage": {"limitSize": 9, **REJECT},
                "message_age": {"limitTime": 9, **EVICT},
            }
        },
        412,
        "share one policy",
    ),
    ("POST", f"{SPACE}/{AGE}", {"limitTime": 604_800, **EVICT}, 412, "destination_storage quota"),
    ("POST", f"{TOPIC}/{AGE}", {"limitTime": 604_800, **EVICT}, 412, "destination_storage quota"),
    ("POST", f"{SPACE}/{SIZE}", REJECT, 412, "needs limitSize"),
    (
        "POST",
        f"{SPACE}/backlogQuota",
        {"limitSize": 0, "limitTime": 9, **EVICT},
        412,
        "message_age",
    ),
    ("POST", f"{SPACE}/{SIZE}", {"limitSize": 0, **EVICT}, 412, "every message"),
    ("DELETE", f"{SPACE}/backlogQuota?type=message_age", None, 400, "type is unknown"),
    ("DELETE", f"{SPACE}/backlogQuota", {"backlogQuotaType": "message_age"}, 400, "no body"),
    ("POST", f"{SPACE}/publishRate", {}, 412, "none of the throttling rate fields"),
    ("POST", f"{SPACE}/policies", {"retention_minuts": None}, 412, "mean retention_minutes"),
    ("POST", "non-persistent/public/default/plain/retention", retention(1, 1), 412, "persistent"),
    ("DELETE", f"{TOPIC}/partitions", None, 409, "not partitioned"),
    ("DELETE", f"{TOPICS}/parts", None, 409, "is partitioned"),
    ("DELETE", f"{TOPIC}?force=false&force=true", None, 400, "twice"),
    ("POST", f"{TOPIC}/terminate/partitions", None, 405, "not partitioned"),
    ("PUT", f"{TOPIC}/subscription/s?replicate=true", None, 400, "did you mean replicated"),
    (
        "PUT",
        f"{TOPIC}/subscription/s",
        {"ledgerId": 1, "entryId": 1, "excluded": True},
        501,
        "excluded",
    ),
    ("POST", f"{TOPIC}/redrive", {"target": "other"}, 400, "target is unknown"),
    ("PUT", "tenants/new", {"adminRole": ["boss"]}, 400, "did you mean adminRoles"),
    ("PUT", "clusters/west", {**PEER, "brokerClientTlsEnabled": True}, 412, "magnetar+tls"),
    ("DELETE", f"{SPACE}/permissions/nobody", None, 404, "has no grant"),
    ("DELETE", f"{TOPIC}/permissions/app", None, 404, "it has one on public/default"),
    ("DELETE", f"access/revoked/{'0' * 32}", None, 404, "not revoked"),
    ("GET", f"{TOPIC}/retention?aplied=true", None, 400, "did you mean applied"),
    ("PUT", "namespaces/public/new", {WITH_REPLICATOR: False}, 501, WITH_REPLICATOR),
]


async def test_refused_calls_change_nothing():
    async with rest() as call:
        for method, path, body in [
            ("PUT", TOPIC, None),
            ("PUT", f"{TOPICS}/parts/partitions", 2),
            ("POST", f"{SPACE}/retention", retention(-1, -1)),
            ("POST", f"{SPACE}/{SIZE}", {"limitSize": 20_000, **REJECT}),
            ("POST", f"{SPACE}/permissions/app", ["consume"]),
        ]:
            assert await call(method, path, body) == (204, "")

        async def state():
            return [
                await call("GET", path)
                for path in (
                    "tenants",
                    "clusters",
                    "namespaces/public",
                    SPACE,
                    f"{SPACE}/policies",
                    TOPICS,
                    f"{TOPIC}/policies",
                    f"{TOPIC}/subscriptions",
                )
            ]

        before = await state()
        for method, path, body, status, says in REFUSED:
            found, reply = await call(method, path, body)
            assert found == status and says in reply["reason"], (method, path, body, reply)
        assert await state() == before
        async with Client(f"magnetar://{call.node.address}") as client:
            await (await client.create_producer("plain")).send(b"not terminated")


@pytest.mark.parametrize("body", [{WITH_REPLICATOR: True}, {"max_topics_per_namespace_2": None}])
async def test_a_new_field_that_asks_for_nothing_is_accepted(body):
    async with rest() as call:
        assert await call("PUT", "namespaces/public/new", body) == (204, "")


async def test_every_route_that_changes_something_refuses_an_unknown_parameter():
    routes = [one for group in ROUTES.values() for one in group if one.method != "GET"]
    assert len(routes) > 100
    async with rest() as call:
        for route in routes:
            path = PLACEHOLDER.sub("1", route.path.replace("{domain}", "persistent"))
            status, reply = await call(route.method, f"{path}?dryRun=true")
            assert status == 400 and "dryRun is unknown" in reply["reason"], route.path


@pytest.mark.parametrize(
    "own, inherited, kept_minutes",
    [
        ({"retention_minutes": 0}, {}, 0),
        ({"retention_minutes": 0, "retention_bytes": 9}, {}, 0),
        ({"retention_minutes": 5, "retention_bytes": 0}, {}, 0),
        ({"retention_bytes": 9}, {}, -1),
        ({"retention_bytes": -1}, {"retention_minutes": 60}, 60),
    ],
)
async def test_a_retention_that_was_read_can_be_written_back(own, inherited, kept_minutes):
    async with rest() as call:
        await call("POST", f"{SPACE}/policies", inherited)
        await call("POST", f"{TOPIC}/policies", own)
        _, found = await call("GET", f"{TOPIC}/retention")
        assert found["retentionTimeInMinutes"] == kept_minutes
        assert await call("POST", f"{TOPIC}/retention", found) == (204, "")


async def test_an_age_quota_of_zero_is_no_limit():
    async with rest() as call:
        await call("POST", f"{SPACE}/{AGE}", {"limitSize": -1, "limitTime": 0, **EVICT})
        assert (await call("GET", f"{SPACE}/policies"))[1]["backlog_quota_age_ms"] == -1


async def test_a_topics_eviction_does_not_reach_a_quota_of_its_namespace():
    async with rest() as call:
        assert (await call("POST", f"{TOPIC}/{AGE}", {"limitTime": 9, **EVICT}))[0] == 204
        assert (await call("POST", f"{SPACE}/{SIZE}", {"limitSize": 9, **REJECT}))[0] == 412
        assert (await call("POST", f"{TOPIC}/{SIZE}", {"limitSize": 99, **EVICT}))[0] == 204
        assert (await call("POST", f"{SPACE}/{SIZE}", {"limitSize": 9, **REJECT}))[0] == 204
        assert (await call("DELETE", f"{TOPIC}/{SIZE}"))[0] == 412
        for quota in (AGE, SIZE):
            assert (await call("DELETE", f"{TOPIC}/{quota}"))[0] == 204


async def test_a_subscription_is_created_replicated():
    async with rest() as call:
        await call("PUT", f"{TOPIC}/partitions", 2)
        for name, wanted in (("a", True), ("b", False)):
            path = f"{TOPIC}/subscription/{name}"
            assert (await call("PUT", f"{path}?replicated={str(wanted).lower()}"))[0] == 204
            assert [*(await call("GET", f"{path}/replicatedSubscriptionStatus"))[1].values()] == [
                wanted
            ]


async def test_grants_that_are_written_back_or_copied_keep_their_prefix():
    async with rest() as call, Client(f"magnetar://{call.node.address}") as client:
        permissions = client.admin.permissions
        await permissions.grant(
            "billing", ["consume"], namespace="public/default", subscription_prefix="billing-"
        )
        copy = (await call("GET", SPACE))[1]
        assert await call("PUT", "namespaces/public/copy", copy) == (204, "")
        for place in (SPACE, TOPIC):
            for role, actions in (await call("GET", f"{place}/permissions"))[1].items():
                assert (await call("POST", f"{place}/permissions/{role}", actions))[0] == 204
        assert [
            one.subscription_prefix
            for name in ("default", "copy")
            for one in await permissions.list(namespace=f"public/{name}")
        ] == ["billing-"] * 3
