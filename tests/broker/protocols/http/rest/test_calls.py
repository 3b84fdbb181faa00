"""The requests of Pulsar's tools, and the responses that they expect."""

import json

import aiohttp
import pytest

from magnetar import Client
from magnetar.dead_letter import REDRIVE, DeadLetter
from tests.broker.protocols.http.rest.world import Rest, rest
from tests.support.cluster import InProcessCluster

LATEST = {"ledgerId": 2**63 - 1, "entryId": 2**63 - 1, "partitionIndex": -1}


async def test_tenants_and_namespaces() -> None:
    async with rest() as call:
        assert await call("GET", "clusters") == (200, ["standalone"])
        tenant = {"adminRoles": ["ops"], "allowedClusters": ["standalone"]}
        assert (await call("PUT", "tenants/shop", tenant))[0] == 204
        assert (await call("PUT", "tenants/shop", tenant))[0] == 409
        assert await call("GET", "tenants/shop") == (200, tenant)
        assert (await call("POST", "tenants/shop", {"adminRoles": ["it"]}))[0] == 204
        assert await call("GET", "tenants/shop") == (200, {**tenant, "adminRoles": ["it"]})
        assert await call("GET", "tenants") == (200, ["public", "shop"])

        assert (await call("PUT", "namespaces/shop/orders"))[0] == 204
        assert await call("GET", "namespaces/shop") == (200, ["shop/orders"])
        status, told = await call("DELETE", "tenants/shop?force=false")
        assert (status, told) == (
            409,
            {"reason": "tenant shop has namespaces; delete orders first"},
        )
        assert (await call("DELETE", "tenants/shop?force=true"))[0] == 405
        assert (await call("DELETE", "namespaces/shop/orders"))[0] == 204
        assert (await call("GET", "namespaces/shop/orders"))[0] == 404
        assert (await call("DELETE", "tenants/shop"))[0] == 204


@pytest.mark.parametrize(
    "path, value",
    [
        ("retention", {"retentionTimeInMinutes": 60, "retentionSizeInMB": 100}),
        ("retention", {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}),
        ("messageTTL", 60),
        (
            "persistence",
            {"bookkeeperEnsemble": 3, "bookkeeperWriteQuorum": 2, "bookkeeperAckQuorum": 2},
        ),
        ("deduplication", False),
        (
            "autoTopicCreation",
            {"allowAutoTopicCreation": True, "topicType": "partitioned", "defaultNumPartitions": 3},
        ),
        ("maxUnackedMessagesPerConsumer", 10),
    ],
)
async def test_policies_come_back_as_they_were_set(path: str, value: object) -> None:
    async with rest() as call:
        full = f"namespaces/public/default/{path}"
        assert await call("GET", full) == (204, "")
        assert (await call("POST", full, value))[0] == 204
        assert await call("GET", full) == (200, value)
        assert (await call("DELETE", full))[0] == 204
        assert await call("GET", full) == (204, "")


async def test_compaction_is_requested_and_configured() -> None:
    topic, namespace = "persistent/public/default/a", "namespaces/public/default"
    async with rest() as call:
        assert (await call("PUT", f"{topic}/compaction"))[0] == 404
        await call("PUT", topic)
        assert await call("GET", f"{topic}/compaction") == (
            200,
            {"status": "NOT_RUN", "lastError": ""},
        )
        assert (await call("PUT", f"{topic}/compaction"))[0] == 204
        assert (await call("GET", f"{topic}/compaction"))[1]["status"] == "SUCCESS"

        assert (await call("PUT", f"{namespace}/compactionThreshold", 100))[0] == 204
        assert (await call("POST", f"{topic}/compactionThreshold", 7))[0] == 204
        assert await call("GET", f"{topic}/compactionThreshold") == (200, 7)
        assert (await call("GET", namespace))[1]["compaction_threshold"] == 100
        assert (await call("DELETE", f"{topic}/compactionThreshold"))[0] == 204
        assert await call("GET", f"{topic}/compactionThreshold?applied=true") == (200, 100)


async def test_rates_and_bounds_become_our_policies() -> None:
    dispatch = {"ratePeriodInSecond": 5, "relativeToPublishRate": False}
    sent = {
        "publishRate": {"publishThrottlingRateInMsg": 1, "publishThrottlingRateInByte": 2},
        "dispatchRate": {
            "dispatchThrottlingRateInMsg": 3,
            "dispatchThrottlingRateInByte": 4,
            **dispatch,
        },
        "subscriptionDispatchRate": {
            "dispatchThrottlingRateInMsg": 6,
            "dispatchThrottlingRateInByte": -1,
            **dispatch,
        },
        "subscribeRate": {"subscribeThrottlingRatePerConsumer": 7, "ratePeriodInSecond": 8},
        "maxProducersPerTopic": 9,
        "maxConsumersPerTopic": 10,
        "maxConsumersPerSubscription": 11,
        "maxSubscriptionsPerTopic": 12,
        "maxTopicsPerNamespace": 13,
    }
    async with rest() as call:
        for path, value in sent.items():
            await call("POST", f"namespaces/public/default/{path}", value)
            assert await call("GET", f"namespaces/public/default/{path}") == (200, value)
        _, whole = await call("GET", "namespaces/public/default")
        await call("PUT", "namespaces/public/copy", whole)

        assert (await call("GET", "namespaces/public/copy/policies"))[1] == {
            "publish_rate_messages": 1,
            "publish_rate_bytes": 2,
            "dispatch_rate_messages": 3,
            "dispatch_rate_bytes": 4,
            "dispatch_rate_period_s": 5,
            "subscription_dispatch_rate_messages": 6,
            "subscription_dispatch_rate_bytes": -1,
            "subscription_dispatch_rate_period_s": 5,
            "subscribe_rate": 7,
            "subscribe_rate_period_s": 8,
            "max_producers_per_topic": 9,
            "max_consumers_per_topic": 10,
            "max_consumers_per_subscription": 11,
            "max_subscriptions_per_topic": 12,
            "max_topics_per_namespace": 13,
        }
        assert await call("GET", "persistent/public/copy/a/maxProducers") == (204, "")
        assert await call("GET", "persistent/public/copy/a/maxProducers?applied=true") == (200, 9)


async def test_a_retention_by_size_alone_has_no_limit_in_time() -> None:
    async with rest() as call:
        await call("POST", "namespaces/public/default/policies", {"retention_bytes": "2 MiB"})

        assert await call("GET", "persistent/public/default/a/retention?applied=true") == (
            200,
            {"retentionTimeInMinutes": -1, "retentionSizeInMB": 2},
        )


async def test_a_namespace_is_created_with_its_grants() -> None:
    grants = {
        "namespace_auth": {"app": ["produce"]},
        "destination_auth": {"persistent://public/new/a": {"app": ["consume"]}},
    }
    async with rest() as call:
        await call(
            "PUT",
            "namespaces/public/new",
            {"auth_policies": grants, "bundles": {"boundaries": None, "numBundles": 4}},
        )

        assert (await call("GET", "namespaces/public/new"))[1]["auth_policies"] == grants
        assert await call("GET", "persistent/public/new/a/permissions") == (
            200,
            {"app": ["produce", "consume"]},
        )


async def test_a_message_within_a_batch_of_a_partition() -> None:
    async with rest() as call, Client(f"magnetar://{call.node.address}") as client:
        await client.admin.topics.create("{a}", 1)
        await client.admin.subscriptions.create("{a}", "a b/c")
        producer = await client.create_producer("{a}")
        await producer.send_many([b"1", b"2", b"3"])
        await producer.flush()
        topic = "persistent/public/default/%7Ba%7D-partition-0"
        _, last = await call("GET", f"{topic}/lastMessageId")
        entry = "ledger/{ledgerId}/entry/{entryId}?batchIndex={batchIndex}".format(**last)

        assert await call("GET", f"{topic}/{entry}") == (200, "3")
        assert await call(
            "POST", f"{topic}/subscription/a%2Bb%252Fc/resetcursor", {**last, "partitionIndex": -1}
        ) == (204, "")
        assert await call("GET", f"{topic}/subscription/a%20b%2Fc/position/1") == (200, "3")


async def test_backlog_quotas_of_both_kinds() -> None:
    async with rest() as call:
        base = "persistent/public/default/orders/backlogQuota"
        size = {"limitSize": 1024, "limitTime": -1, "policy": "producer_exception"}
        await call("POST", base, {"limit": 1024, "policy": "producer_exception"})
        assert (await call("GET", f"{base}Map"))[1]["destination_storage"].items() >= size.items()
        await call(
            "POST",
            f"{base}?backlogQuotaType=message_age",
            {"limitTime": 60, "policy": "producer_request_hold"},
        )
        quotas = (await call("GET", f"{base}Map"))[1]
        assert quotas["message_age"]["limitTime"] == 60
        assert {one["policy"] for one in quotas.values()} == {"producer_request_hold"}
        await call("DELETE", f"{base}?backlogQuotaType=destination_storage")
        assert [*(await call("GET", f"{base}Map"))[1]] == ["message_age"]


async def test_our_own_names_say_where_a_policy_comes_from() -> None:
    async with rest() as call:
        await call("POST", "namespaces/public/default/policies", {"retention_minutes": "1h"})
        await call("POST", "persistent/public/default/orders/messageTTL?messageTTL=60")
        assert await call("GET", "persistent/public/default/orders/policies") == (
            200,
            {"message_ttl_ms": 60_000},
        )
        effective = (await call("GET", "persistent/public/default/orders/effectivePolicies"))[1]
        found = {one["name"]: (one["value"], one["source"]) for one in effective}
        assert found["retention_minutes"] == (60, "namespace")
        assert found["message_ttl_ms"] == (60_000, "topic")
        assert found["deduplication"] == (True, "default")


async def test_topics_with_and_without_partitions() -> None:
    async with rest() as call:
        topic = "persistent/public/default/orders"
        assert (await call("GET", f"{topic}/partitions"))[0] == 404
        vendor = "application/vnd.partitioned-topic-metadata+json"
        assert (
            await call(
                "PUT",
                f"{topic}/partitions",
                data=json.dumps({"partitions": 2, "properties": {}}),
                headers={"Content-Type": vendor},
            )
        )[0] == 204
        assert (await call("PUT", f"{topic}/partitions", 2))[0] == 409
        assert (await call("POST", f"{topic}/partitions", 3))[0] == 204
        assert (await call("POST", f"{topic}/partitions", 2))[0] == 409
        assert (await call("GET", f"{topic}/partitions"))[1]["partitions"] == 3
        assert (await call("PUT", "persistent/public/default/plain", {"a": "b"}))[0] == 204
        full = [f"persistent://public/default/orders-partition-{number}" for number in range(3)]
        plain = "persistent://public/default/plain"
        assert await call("GET", "persistent/public/default") == (200, [*full, plain])
        assert await call("GET", "namespaces/public/default/topics?mode=PERSISTENT") == (
            200,
            [*full, plain],
        )
        assert await call("GET", "persistent/public/default/partitioned") == (
            200,
            ["persistent://public/default/orders"],
        )
        assert (await call("GET", f"{topic}/lastMessageId"))[0] == 405
        assert (await call("GET", f"{topic}/partitioned-stats"))[1]["metadata"]["partitions"] == 3
        assert (await call("DELETE", f"{topic}/partitions?force=false&deleteSchema=true"))[0] == 204
        assert await call("GET", "persistent/public/default") == (200, [plain])


async def test_clients_have_a_missing_topic_made_by_looking_up_its_partitions() -> None:
    async with rest() as call:
        await call(
            "POST",
            "namespaces/public/default/autoTopicCreation",
            {"allowAutoTopicCreation": True, "topicType": "partitioned", "defaultNumPartitions": 3},
        )
        path = "persistent/public/default/new/partitions?checkAllowAutoCreation=true"
        assert (await call("GET", path))[1]["partitions"] == 3
        status, found = await call("GET", "/lookup/v2/topic/persistent/public/default/one")
        assert (status, found["brokerUrl"]) == (200, f"magnetar://{call.node.address}")


async def test_long_lists_come_in_parts() -> None:
    async with rest() as call:
        for name in "abc":
            await call("PUT", f"persistent/public/default/{name}")
        async with Client(f"magnetar://{call.node.address}") as client:
            await client.create_producer("non-persistent://public/default/z")
        path = "/admin/v2/namespaces/public/default/topics?pageSize=2&mode=NON_PERSISTENT"
        found = []
        while path:
            async with call.http.get(f"{call.base}{path}") as reply:
                found.append(await reply.json())
                following = reply.links.get("next")
                path = following["url"].path_qs if following else ""
        assert found == [["non-persistent://public/default/z"], []]

        await call("PUT", "tenants/shop")
        async with call.http.get(f"{call.base}/admin/v2/tenants?pageSize=1") as first:
            assert await first.json() == ["public"]
        async with call.http.get(first.links["next"]["url"]) as second:
            assert (await second.json(), "next" in second.links) == (["shop"], False)


async def test_subscriptions_are_moved_and_peeked() -> None:
    async with rest() as call, Client(f"magnetar://{call.node.address}") as client:
        producer = await client.create_producer("orders")
        for payload in (b"1", b"2", b"3", b"4"):
            last = await producer.send(payload, properties={"kind": payload.decode()})
        topic = "persistent/public/default/orders"
        subscription = f"{topic}/subscription/audit"
        assert (await call("PUT", subscription, LATEST))[0] == 204
        assert (await call("PUT", subscription, LATEST))[0] == 409
        assert await call("GET", f"{topic}/subscriptions") == (200, ["audit"])

        async def backlog() -> int:
            stats = (await call("GET", f"{topic}/stats"))[1]
            return stats["subscriptions"]["audit"]["msgBacklog"]

        assert await backlog() == 0
        assert (await call("POST", f"{subscription}/resetcursor/0"))[0] == 204
        assert await backlog() == 4
        assert (await call("POST", f"{subscription}/skip/1"))[0] == 204
        async with call.http.get(f"{call.base}/admin/v2/{subscription}/position/2") as reply:
            assert await reply.read() == b"3"
            assert json.loads(reply.headers["X-Pulsar-PROPERTY"]) == {"kind": "3"}
        assert (await call("GET", f"{subscription}/position/9"))[0] == 404

        last_id = (await call("GET", f"{topic}/lastMessageId"))[1]
        assert (last_id["ledgerId"], last_id["entryId"]) == (last.ledger_id, last.entry_id)
        assert (await call("POST", f"{subscription}/resetcursor", {**last_id, "excluded": False}))[
            0
        ] == 204
        assert await backlog() == 1
        entry = f"{topic}/ledger/{last.ledger_id}/entry/{last.entry_id}"
        assert await call("GET", entry) == (200, "4")
        assert (await call("POST", f"{subscription}/skip_all"))[0] == 204
        assert await backlog() == 0
        assert (await call("DELETE", topic))[0] == 412
        assert (await call("DELETE", subscription))[0] == 204
        status, end = await call("POST", f"{topic}/terminate")
        assert (status, end["entryId"]) == (200, last.entry_id)


async def test_any_broker_unloads_a_topic_and_its_clients_go_on() -> None:
    async with (
        InProcessCluster() as made,
        made.broker("b1") as owner,
        made.broker("b2") as other,
        Client(f"magnetar://{owner.address}") as client,
        aiohttp.ClientSession() as http,
    ):
        call = Rest(other, http)
        producer = await client.create_producer("orders")
        consumer = await client.subscribe("orders", "billing")
        first = await producer.send(b"1")
        topic = "persistent/public/default/orders"
        assert (await call("PUT", f"{topic}/unload"))[0] == 204
        second = await producer.send(b"2")
        assert second.ledger_id > first.ledger_id
        assert [(await consumer.receive(5_000)).data for _ in range(2)] == [b"1", b"2"]
        assert (await call("PUT", "namespaces/public/default/unload"))[0] == 204
        found = (await call("GET", f"{topic}/messageid/1"))[1]
        assert (found["ledgerId"], found["entryId"]) == (first.ledger_id, first.entry_id)
        assert (await call("GET", f"{topic}/messageid/{2**62}"))[0] == 404
        assert await call("GET", f"{topic}/offset/0") == (200, found)
        assert (await call("GET", f"{topic}/offset/2"))[0] == 404
        traced = (await call("GET", f"{topic}/trace/offset:1"))[1]["message"]
        assert (traced["messageId"], traced["offset"]) == (str(second), 1)

        assert (await call("POST", "namespaces/public/default/clearBacklog/billing"))[0] == 204
        stats = (await call("GET", f"{topic}/stats"))[1]
        assert stats["subscriptions"]["billing"]["msgBacklog"] == 0
        assert (await call("POST", "namespaces/public/default/unsubscribe/billing"))[0] == 412
        await consumer.close()
        assert (await call("POST", "namespaces/public/default/unsubscribe/billing"))[0] == 204
        assert await call("GET", f"{topic}/subscriptions") == (200, [])


async def test_a_delayed_message_is_moved_and_cancelled() -> None:
    async with rest() as call, Client(f"magnetar://{call.node.address}") as client:
        producer = await client.create_producer("orders")
        await producer.send(b"x", deliver_after=3_600)
        path = "persistent/public/default/orders/schedule"
        waiting = (await call("GET", path))[1]["messages"]
        assert len(waiting) == 1
        one = f"{path}/{waiting[0]['scheduledId']}"
        later = waiting[0]["deliverAtMs"] + 1_000
        assert await call("POST", one, {"deliverAtMs": later}) == (200, {"outcome": "moved"})
        assert await call("DELETE", one) == (200, {"outcome": "cancelled"})
        assert (await call("GET", path))[1]["messages"] == []


async def test_dead_letters_are_moved_back() -> None:
    async with rest() as call, Client(f"magnetar://{call.node.address}") as client:
        producer = await client.create_producer("orders-billing-DLQ")
        for payload in (b"1", b"2", b"3"):
            await producer.send(payload)
        path = "persistent/public/default/orders-billing-DLQ/redrive"
        first = (await call("POST", path, {"to": "orders", "maxMessages": 2}))[1]
        assert (first["moved"], first["problem"]) == (2, "")
        again = (await call("POST", path, {"to": "orders"}))[1]
        assert again["targets"] == {"persistent://public/default/orders": 1}
        assert (await call("POST", path))[1]["moved"] == 0
        assert (await call("POST", "persistent/public/default/none/redrive"))[0] == 404


async def test_dead_letters_say_why_they_failed() -> None:
    letter = DeadLetter("persistent://public/default/a", "billing", "", 3, "timeout", 5, 4, "p", 0)
    async with rest() as call, Client(f"magnetar://{call.node.address}") as client:
        await client.subscribe("dead", REDRIVE)
        sent = await (await client.create_producer("dead")).send(
            b"1", properties=letter.properties()
        )

        _, [found] = await call("GET", "persistent/public/default/dead/deadLetters")

        assert (found["topic"], found["attempts"], found["reason"]) == (letter.topic, 3, "timeout")
        assert found["position"]["ledgerId"] == sent.ledger_id


async def test_processes() -> None:
    async with rest() as call:
        assert await call("GET", "brokers") == (200, [str(call.node.admin_address)])
        assert await call("GET", "brokers/health") == (200, "ok")
        assert await call("GET", "/status.html") == await call("GET", "/readyz")
        assert (await call("GET", "tenants/none"))[0] == 404
        async with call.http.get(f"{call.base}/metrics") as reply:
            assert "magnetar_broker_admin_failed_calls_total 1.0" in await reply.text()
        configuration = (await call("GET", "brokers/configuration/runtime"))[1]
        assert configuration["producers_per_topic"] == "10000"
        assert not {"producers_a_topic", "read_ahead_entries"} & configuration.keys()
        assert await call("GET", "bookies/all") == (200, {"bookies": [{"bookieId": "k1"}]})
