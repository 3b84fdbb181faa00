"""Messages of nearly the maximum size, in a cluster of processes."""

import asyncio
import random
import subprocess
import time

import pytest

from magnetar import Client, ConsumerType, DeadLetterPolicy, InitialPosition
from server.local.commands import magnetar
from server.local.process_cluster import ProcessCluster
from tenants.policies import KIB, MAX_MESSAGE_SIZE_BYTES
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
WAIT_MS = 60_000
LARGE = random.Random(1).randbytes(MAX_MESSAGE_SIZE_BYTES - 2 * KIB)
POLICIES = {"max_message_size_bytes": str(MAX_MESSAGE_SIZE_BYTES), "retention_minutes": "-1"}


async def read(client: Client, topic: str, count: int, **options) -> list[bytes]:
    async with await client.create_reader(topic, InitialPosition.Earliest, **options) as reader:
        return [(await reader.read_next(WAIT_MS)).data for _ in range(count)]


@pytest.mark.timeout(300)
async def test_they_survive_recovery_repair_compaction_a_delay_and_dead_lettering(tmp_path):
    with ProcessCluster(tmp_path, policies=POLICIES) as cluster:
        async with Client(cluster.service_url) as client:
            producer = await client.create_producer("t")
            cluster.kill("bookie-1")
            cluster.add_bookies(1)
            for key, payload in (("a", b"old"), ("a", LARGE), ("b", LARGE)):
                await producer.send(payload, partition_key=key)
            await producer.send(
                LARGE, partition_key="c", deliver_at=int(time.time() * 1000) + 2_000
            )
            cluster.kill(await cluster.owner_of("t"))

            assert await read(client, "t", 4) == [b"old", LARGE, LARGE, LARGE]

            cluster.start_again("bookie-1")
            cluster.kill("bookie-2")
            for arguments in (("cluster", "decommission", "bookie-2"), ("fsck",)):
                command = magnetar(*arguments, "--metadata", cluster.metadata_url)
                await asyncio.to_thread(subprocess.run, command, check=True, timeout=120)
            await client.admin.topics.compact("t")

            async def is_compacted() -> bool:
                return await read(client, "t", 1, read_compacted=True) != [b"old"]

            await eventually(is_compacted, timeout_s=90)
            assert await read(client, "t", 3, read_compacted=True) == [LARGE] * 3

            consumer = await client.subscribe(
                "t",
                "s",
                consumer_type=ConsumerType.Shared,
                initial_position=InitialPosition.Latest,
                redelivery_backoff=[0.01],
                dead_letter_policy=DeadLetterPolicy(max_deliveries=1, dead_letter_topic="dead"),
            )
            await producer.send(LARGE)
            consumer.negative_acknowledge(await consumer.receive(WAIT_MS))

            assert await read(client, "dead", 1) == [LARGE]
