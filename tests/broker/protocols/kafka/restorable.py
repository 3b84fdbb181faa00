"""A cluster with a Kafka port whose metadata a test restores."""

from contextlib import asynccontextmanager

from broker.protocols.kafka.errors import KafkaCode
from tests.broker.protocols.kafka.raw import connected
from tests.support.cluster import BROKERS, ClusterOnDisk
from tests.support.waiting import eventually

BROKER = BROKERS[0]


class Cluster(ClusterOnDisk):
    def loaded(self, name="t-partition-0"):
        return self.brokers[BROKER].broker.registry.get(f"persistent://public/default/{name}")

    def connected(self):
        return connected(self.brokers[BROKER].kafka_address)

    @asynccontextmanager
    async def restored(self, backup):
        await self.restore(backup)
        async with self.connected() as raw:
            await eventually(lambda: serves(raw))
            yield raw


async def serves(raw) -> bool:
    return (await raw.offset("t", -1)).error in (
        KafkaCode.NONE,
        KafkaCode.UNKNOWN_TOPIC_OR_PARTITION,
    )
