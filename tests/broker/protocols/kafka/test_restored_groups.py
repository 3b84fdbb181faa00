"""Group members that keep running while the metadata is restored from a backup."""

import asyncio
from contextlib import asynccontextmanager

import confluent_kafka
import pytest

from broker.settings import BrokerLimits
from server.local.ports import free_port
from tests.broker.protocols.kafka.restorable import Cluster, serves
from tests.sim.kafka import wire
from tests.support.cluster import BROKERS
from tests.support.waiting import eventually

WAIT_S = 60


@pytest.fixture
async def cluster(tmp_path):
    async with Cluster(
        tmp_path,
        limits=BrokerLimits(maintenance_interval_s=0.5),
        brokers=BROKERS[:1],
        kafka_port=free_port(),
    ) as running:
        yield running


@asynccontextmanager
async def running_consumer(cluster, settings):
    servers = str(cluster.brokers[BROKERS[0]].kafka_address)
    defaults = {"bootstrap.servers": servers, "group.id": "g", "log_level": 0}
    consumer = confluent_kafka.Consumer(defaults | settings | {"reconnect.backoff.max.ms": 500})
    consumer.subscribe(["t"])
    try:
        yield consumer
    finally:
        await asyncio.to_thread(consumer.close)


async def values_until(consumer, last: bytes) -> list[bytes]:
    values = []
    async with asyncio.timeout(WAIT_S):
        while last not in values:
            message = await asyncio.to_thread(consumer.poll, 0.2)
            if message is not None and not message.error():
                values.append(message.value())
    return values


@pytest.mark.extended
@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"partition.assignment.strategy": "cooperative-sticky"},
        {"group.instance.id": "static"},
        {"group.protocol": "consumer"},
    ],
    ids=["eager", "cooperative", "static", "consumer"],
)
async def test_a_running_consumer_gets_every_record_written_after_a_restore(cluster, settings):
    partitions = [confluent_kafka.TopicPartition("t", 0)]
    async with running_consumer(cluster, settings | {"auto.offset.reset": "earliest"}) as consumer:
        async with cluster.connected() as raw:
            await raw.create("t")
            await raw.produce("t", wire.batch(b"a"))
            await values_until(consumer, b"a")
            await asyncio.to_thread(consumer.commit, asynchronous=False)
            backup = await cluster.backup()
            await cluster.brokers[BROKERS[0]].broker.unload(cluster.loaded())
            await eventually(lambda: serves(raw))
            await raw.produce("t", wire.batch(b"lost", b"lost too"))
            await values_until(consumer, b"lost too")
        consumer.pause(partitions)  # until its position is in range again

        async with cluster.restored(backup) as raw:
            await raw.produce("t", wire.batch(b"b", b"c", b"d"))
            consumer.resume(partitions)

            assert (await values_until(consumer, b"b"))[-1] == b"b"
            assert await values_until(consumer, b"d") == [b"c", b"d"]
