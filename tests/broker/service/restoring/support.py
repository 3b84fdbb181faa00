"""A broker with a store and ports for Kafka and MQTT, and the shared steps of these tests."""

from dataclasses import dataclass, replace

import pytest

from broker.node import BrokerNode
from magnetar import Client
from magnetar.admin.backup_values import TopicRestore
from metadata.ledgers import LedgerRepository
from metadata.store import MetadataStore
from tests.broker.backing_up import BACKUP_LIMITS
from tests.broker.offloading import OFFLOAD_LIMITS
from tests.memory_objects import MemoryObjects, flipped
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

WAIT_MS = 20_000
END = b"end"
SETTINGS = {"backup": BACKUP_LIMITS, "offload": replace(OFFLOAD_LIMITS, block_bytes=4_096)}


@dataclass
class Site:
    machine: InProcessCluster
    node: BrokerNode
    client: Client
    objects: MemoryObjects
    store: MetadataStore

    async def ledgers(self) -> set[int]:
        return {ledger_id async for ledger_id in LedgerRepository(self.store).list()}

    async def loaded(self, topic: str):
        return await self.node.broker.existing_topic(f"persistent://public/default/{topic}")


@pytest.fixture
async def site(monkeypatch):
    monkeypatch.setattr("ledger.backup.restore_reader.FIRST_DELAY_S", 0.001)
    objects = MemoryObjects()
    async with (
        InProcessCluster() as made,
        made.broker("b1", object_store=objects, kafka_port=0, mqtt_port=0, **SETTINGS) as node,
        Client(f"magnetar://{node.address}") as client,
    ):
        yield Site(made, node, client, objects, made.store.open_session())


def damage(objects: MemoryObjects, text: bytes) -> None:
    """Flip a bit of this text in the one segment that has it."""
    (key,) = (key for key, data in objects.objects.items() if "/ledgers/" in key and text in data)
    objects.objects[key] = flipped(objects.objects[key], objects.objects[key].index(text))


async def back_up(client: Client) -> str:
    async def state() -> str:
        return (await client.admin.backups.status()).latest.state

    begun = await client.admin.backups.start()
    await eventually(state, "complete")
    return begun.backup_id


async def ended(client: Client) -> TopicRestore:
    async def has_ended() -> bool:
        return (await client.admin.backups.restore_status()).has_ended

    await eventually(has_ended)
    return await client.admin.backups.restore_status()


async def restored(client: Client, topic: str, **options) -> TopicRestore:
    await client.admin.backups.restore_topic(topic, **options)
    result = await ended(client)
    assert (result.state, result.error) == ("complete", "")
    return result


async def send(client: Client, topic: str, *payloads: bytes, **options) -> list:
    async with await client.create_producer(topic) as producer:
        return [await producer.send(payload, **options) for payload in payloads]


async def backlog(client: Client, topic: str, subscription: str = "s", **options) -> list[bytes]:
    """Return what a subscription delivers before a new message."""
    await send(client, topic, END)
    found = []
    async with await client.subscribe(topic, subscription, **options) as consumer:
        while (message := await consumer.receive(WAIT_MS)).data != END:
            found.append(message.data)
    return found
