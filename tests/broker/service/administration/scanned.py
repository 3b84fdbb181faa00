"""A cluster whose time moves, and whose scans run when a test asks for them."""

import pytest

from broker.settings import BrokerLimits, GroupLimits
from magnetar import Client
from metadata.topics import TopicRepository
from tests.support.cluster import InProcessCluster

HOUR_MS = 3_600_000
NAMESPACE = "public/default"
TOPICS = {"delete_inactive_topics": True, "inactive_topic_ms": "10h"}
CAUGHT_UP = TOPICS | {"inactive_topic_mode": "subscriptions_caught_up"}
SUBSCRIPTIONS = {"subscription_expiry_ms": "10h"}
LIMITS = BrokerLimits(topic_scan_loads_per_second=10_000, topic_scan_reads_per_second=100_000)

GROUPS = GroupLimits(initial_rebalance_delay_s=0)
PORTS = {"kafka_port": 0, "mqtt_port": 0, "amqp_port": 0}


class Site(InProcessCluster):
    def connect(self) -> None:
        addresses = ",".join(str(node.address) for node in self.brokers.values())
        self.client = Client(f"magnetar://{addresses}", clock=self.clock)
        self.admin = self.client.admin

    async def set(self, policies) -> None:
        await self.admin.policies.set(policies, namespace=NAMESPACE)
        for node in self.brokers.values():
            await node.broker.parts.metadata_cache.catch_up()
            await node.broker.parts.maintenance._follow_policies()
        await self.scan()

    async def scan(self, *, after_hours: int = 0) -> None:
        self.clock.wall_offset_ms += after_hours * HOUR_MS
        for node in [*self.brokers.values()] * 2:
            await node.broker.topic_scanner.expire()

    async def topics(self) -> list[str]:
        names = await TopicRepository(self.sessions[min(self.brokers)]).list("public", "default")
        return sorted({name.rpartition("/")[2].partition("-partition-")[0] for name in names})

    async def send(self, topic: str, **options) -> None:
        async with self.client.create_producer(topic) as producer:
            await producer.send(b"message", **options)

    def loaded(self) -> list:
        return [topic for node in self.brokers.values() for topic in node.broker.registry.all()]


@pytest.fixture
async def site():
    async with Site(brokers=("b1", "b2"), limits=LIMITS, groups=GROUPS, **PORTS) as started:
        started.connect()
        yield started
        await started.client.close()
