"""The REST API with Terraform, proxies and the audit log."""

import logging
from urllib.parse import urljoin

import pytest

from tests.broker.protocols.http.rest.world import enforced, rest, token_of

NAMESPACE = "namespaces/public/default"
TOPIC = "persistent/public/default/t"


async def test_the_policies_that_delete_are_set_read_and_removed() -> None:
    async with rest() as call:
        name = "subscriptionExpirationTime"
        assert (await call("POST", f"{NAMESPACE}/{name}", 0))[0] == 204
        assert (await call("POST", f"{NAMESPACE}/{name}", 5))[0] == 204
        assert await call("GET", f"{NAMESPACE}/{name}") == (200, 5)
        inactive = {
            "inactiveTopicDeleteMode": "delete_when_subscriptions_caught_up",
            "maxInactiveDurationSeconds": 90,
            "deleteWhileInactive": True,
        }
        await call("PUT", TOPIC)
        assert (await call("POST", f"{TOPIC}/{name}?{name}=2"))[0] == 204
        for scope in (NAMESPACE, TOPIC):
            assert (await call("POST", f"{scope}/inactiveTopicPolicies", inactive))[0] == 204
            assert await call("GET", f"{scope}/inactiveTopicPolicies") == (200, inactive)
        assert (await call("GET", f"{TOPIC}/policies"))[1] == {
            "subscription_expiry_ms": 120_000,
            "delete_inactive_topics": True,
            "inactive_topic_ms": 90_000,
            "inactive_topic_mode": "subscriptions_caught_up",
        }
        assert (await call("GET", f"namespaces/public/missing/{name}"))[0] == 404
        assert (await call("DELETE", f"{NAMESPACE}/subscriptionExpirationTime"))[0] == 204


async def test_anti_affinity_is_the_policy_of_that_name() -> None:
    path, kind = f"{NAMESPACE}/antiAffinity", {"Content-Type": "application/json"}
    async with rest() as call:
        for body, group in (('"quoted"', "quoted"), ("bare-1", "bare-1")):
            assert (await call("POST", path, data=body, headers=kind))[0] == 204
            assert await call("GET", path) == (200, group)
            assert (await call("GET", f"{NAMESPACE}/policies"))[1]["anti_affinity_group"] == group
        assert (await call("DELETE", path))[0] == 204
        assert await call("GET", path) == (200, "")


async def test_paths_and_values_of_pulsar() -> None:
    async with rest() as call:
        assert await call("GET", "brokers/ready") == (200, "ok")
        assert await call("GET", "tenants/") == (200, ["public"])
        assert (await call("DELETE", f"{NAMESPACE}/"))[0] == 404
        await call("PUT", TOPIC)
        for size in (2_048, 0):
            assert (await call("POST", f"{TOPIC}/maxMessageSize", size))[0] == 204
        assert await call("GET", f"{TOPIC}/policies") == (200, {})


@pytest.mark.extended
async def test_openapi_stays_below_the_prefix_of_a_proxy() -> None:
    async with rest() as call:
        [server] = (await call("GET", "/openapi.json"))[1]["servers"]

    assert urljoin("https://proxy/mq/openapi.json", server["url"]) == "https://proxy/mq/"


async def test_the_audit_log_has_the_body_without_secrets(caplog) -> None:
    caplog.set_level(logging.INFO, "audit")
    async with rest() as call:
        await call("POST", f"tenants/public?{'p' * 1_000}=", {"adminRoles": ["newcomer"]})
        await call("POST", f"{NAMESPACE}/policies", {"message_ttl_ms": 1, "deduplication": None})
        await call(
            "PUT",
            "clusters/west",
            {
                "brokerServiceUrl": f"magnetar://{call.node.address}",
                "authenticationParameters": "token:very-secret",
            },
        )

    tenant, policies, peer = (one.getMessage() for one in caplog.records if one.name == "audit")
    assert '{"adminRoles":["newcomer"]}' in tenant
    assert '{"message_ttl_ms":1,"deduplication":null}' in policies
    assert "brokerServiceUrl" in peer and "very-secret" not in peer


async def test_dead_letter_calls_are_authorized_by_their_subscription(tmp_path) -> None:
    root, app = ({"Authorization": f"Bearer {token_of(role)}"} for role in ("root", "app"))
    topic = "persistent/public/bills/dead"
    async with rest(enforced(tmp_path)) as call:
        await call(
            "PUT",
            "namespaces/public/bills",
            {
                "auth_policies": {
                    "namespace_auth": {"app": ["consume"]},
                    "subscription_prefixes": {"": {"app": "bill-"}},
                }
            },
            headers=root,
        )
        await call("PUT", topic, headers=root)
        await call("PUT", f"{topic}/subscription/bill-x", headers=root)

        for name, status in (("bill-x", 200), ("other", 403)):
            listed = await call("GET", f"{topic}/deadLetters?subscription={name}", headers=app)
            moved = await call("POST", f"{topic}/redrive", {"subscription": name}, headers=app)
            assert (listed[0], moved[0]) == (status, status)
        assert (await call("GET", f"{topic}/deadLetters", headers=app))[0] == 403
