"""Pulsar's calls about offloading."""

import logging

from serverlib.runtime.s3_keys import S3Keys
from serverlib.runtime.s3_store import Bucket, S3Store
from tests.broker.tiers import ORDERS, tiers

SPACE, TOPIC = "namespaces/shop/sales", "persistent/shop/sales/orders"
BYTES, SECONDS = "managedLedgerOffloadThresholdInBytes", "managedLedgerOffloadThresholdInSeconds"
LAG = "managedLedgerOffloadDeletionLagInMillis"


async def test_an_offload_runs_once_at_a_time_and_reports_how_far_it_came(tmp_path) -> None:
    async with tiers(tmp_path) as world:
        call, ids = world.call, await world.fill()
        limit = {"ledgerId": ids[1].ledger_id, "entryId": 0, "partitionIndex": -1}
        assert (await call("GET", f"{TOPIC}/offload"))[1]["status"] == "NOT_RUN"

        world.objects.responding.clear()
        of_java = {
            **limit,
            "batchIndex": 0,
            "originalBatchSize": 1,
            "outstandingAcksInSameBatch": 0,
        }
        assert (await call("PUT", f"{TOPIC}/offload", of_java))[0] == 204
        assert (await call("PUT", f"{TOPIC}/offload", limit))[0] == 409
        assert (await call("GET", f"{TOPIC}/offload"))[1]["status"] == "RUNNING"
        world.objects.responding.set()
        await world.where()

        _, status = await call("GET", f"{TOPIC}/offload")
        assert status["status"] == "SUCCESS"
        assert limit.items() <= status["firstUnoffloadedMessage"].items()
        ledgers = (await call("GET", f"{TOPIC}/internalStats"))[1]["ledgers"]
        assert [one["offloaded"] for one in ledgers] == [True, False, False]
        assert (await call("GET", f"{TOPIC}/stats"))[1]["offloadedStorageSize"] == ledgers[0][
            "size"
        ]
        assert (await call("PUT", f"{TOPIC}/offload"))[0] == 204
        assert await world.where() == ["both"] * 3


async def test_both_sets_of_fields_are_the_same_policies(tmp_path) -> None:
    async with tiers(tmp_path) as world:
        call, policies = world.call, world.boss.admin.policies
        await world.boss.admin.topics.create(ORDERS)
        for name, value in ("Threshold", 5), ("ThresholdInSeconds", 6), ("DeletionLagMs", -7):
            assert (await call("PUT", f"{SPACE}/offload{name}", value))[0] == 204
        wanted = {BYTES: 5, SECONDS: 6, LAG: -1}
        assert await call("GET", f"{SPACE}/offloadPolicies") == (200, wanted)
        assert await call("GET", f"{TOPIC}/offloadPolicies?applied=true") == (200, wanted)

        assert (await call("POST", f"{SPACE}/offloadPolicies", {BYTES: -1, SECONDS: 2}))[0] == 204
        assert await call("GET", f"{SPACE}/offloadThresholdInSeconds") == (200, 2)
        assert (await call("PUT", "namespaces/shop/copy", (await call("GET", SPACE))[1]))[0] == 204
        stored = {"offload_threshold_bytes": -1, "offload_threshold_ms": 2_000}
        assert stored.items() <= (await policies.get(namespace="shop/copy")).items()

        assert (await call("PUT", f"{SPACE}/offloadThreshold", -1))[0] == 204
        assert await call("GET", f"{SPACE}/offloadPolicies") == (200, {SECONDS: 2})
        assert (await call("DELETE", f"{SPACE}/removeOffloadPolicies"))[0] == 204
        assert not await policies.get(namespace="shop/sales")


async def test_a_policy_may_name_only_the_brokers_store(tmp_path, caplog) -> None:
    caplog.set_level(logging.INFO)
    bucket = Bucket("ours", "", "http://127.0.0.1:1", "eu-west-1", lambda: S3Keys("id", "secret"))
    own = {
        BYTES: 5,
        "managedLedgerOffloadDriver": "S3",
        "s3ManagedLedgerOffloadBucket": "ours",
        "managedLedgerOffloadRegion": "eu-west-1",
        "s3ManagedLedgerOffloadServiceEndpoint": "http://127.0.0.1:1/",
    }
    others = {
        "managedLedgerOffloadDriver": "filesystem",
        "managedLedgerOffloadBucket": "theirs",
        "s3ManagedLedgerOffloadRegion": "us-west-2",
        "managedLedgerOffloadServiceEndpoint": "http://127.0.0.1:2",
        "s3ManagedLedgerOffloadCredentialSecret": "hunter2",
        "fileSystemURI": "file:///data",
    }
    async with tiers(tmp_path) as world:
        world.node.broker.parts.offloading.store.objects = S3Store(bucket)
        path = f"{SPACE}/offloadPolicies"
        for name, value in others.items():
            status, body = await world.call("POST", path, own | {name: value})
            assert (status, body["reason"].split()[0]) == (412, name)
            assert "ours" not in body["reason"]
        creation = {"offload_policies": others}
        assert (await world.call("PUT", "namespaces/shop/new", creation))[0] == 412
        assert (await world.call("GET", path))[0] == 204
        assert "theirs" in caplog.text and "hunter2" not in caplog.text

        assert (await world.call("POST", path, own))[0] == 204
        assert await world.call("GET", path) == (200, {BYTES: 5})
