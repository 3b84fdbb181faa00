"""Replays the recorded findings, and compares the results with what Kafka responded."""

import asyncio

import pytest

from broker.settings import BrokerLimits, GroupLimits
from tests.broker.access.guarded import SECRET, access
from tests.differential import recordings
from tests.differential.differences import accepted_in, differences, unlisted
from tests.differential.kafka.subject import KAFKA
from tests.differential.standalone import SUPERUSER, TOKEN
from tests.differential.subject import Server
from tests.support.cluster import ClusterOnDisk

MAINTENANCE_INTERVAL_S = 0.02


@pytest.mark.parametrize("path", recordings.recordings_in(KAFKA.folder), ids=lambda one: one.stem)
async def test_magnetar_responds_as_kafka_did(path, tmp_path, monkeypatch):
    monkeypatch.setenv("CLUSTER_KEY", SECRET)
    steps, expected = recordings.read(path)
    limits = BrokerLimits(maintenance_interval_s=MAINTENANCE_INTERVAL_S)
    groups = GroupLimits(initial_rebalance_delay_s=0)
    async with ClusterOnDisk(
        tmp_path, limits=limits, access=access(), kafka_port=0, groups=groups, brokers=["broker-1"]
    ) as cluster:

        async def let_pass(duration_s):
            cluster.clock.wall_offset_ms += int(1000 * duration_s)
            await asyncio.sleep(5 * MAINTENANCE_INTERVAL_S)

        address = cluster.brokers["broker-1"].kafka_address
        server = Server(address, SUPERUSER, TOKEN, False, cluster.clock.wall_ms, let_pass)
        found = differences(steps, expected, await KAFKA.run(server, steps))
    assert [f"step {x.number + 1}: {x}" for x in unlisted(found, accepted_in(KAFKA.folder))] == []
