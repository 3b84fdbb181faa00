"""Group members that keep running while the metadata is restored from a backup (K10)."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import confluent_kafka
import pytest

from broker.groups.coordinator import REJOIN_TIMEOUT_S, topic_of
from broker.protocols.kafka.errors import Code
from broker.protocols.kafka.messages.consumers import ConsumerGroupHeartbeatRequest
from broker.protocols.kafka.messages.groups import HeartbeatRequest
from demo.ports import free_port
from magnetar import Client
from magnetar.topic import TopicName
from tests.broker.peers.sites import eventually
from tests.broker.protocols.kafka.test_groups import joining
from tests.broker.protocols.kafka.test_restores import Cluster, commit_in_lost_ledgers, serves
from tests.broker.protocols.kafka.test_transactions import Producer
from tests.features.embedded_cluster import BROKERS, Options
from tests.sim.kafka import wire

WAIT_S = 60


@pytest.fixture
async def cluster(tmp_path):
    async with Cluster(tmp_path, Options(kafka_port=free_port()), BROKERS[:1]) as running:
        yield running


async def join(raw, protocol: str) -> tuple[int, str]:
    if protocol == "classic":
        return await raw.join_alone("g")
    return (await raw.call(joining(topics=["t"]))).epoch, "m"


async def heartbeat(raw, protocol: str, member: tuple[int, str]) -> int:
    if protocol == "classic":
        return (await raw.call(HeartbeatRequest("g", *member))).error
    return (await raw.call(ConsumerGroupHeartbeatRequest("g", member[1], member[0]))).error


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.parametrize("first", ["heartbeat", "commit", "transaction"])
async def test_a_member_from_before_a_restore_is_unknown(cluster, protocol, first):
    async with cluster.connected() as raw:
        backup = await commit_in_lost_ledgers(cluster, raw)
        member = await join(raw, protocol)

    async with cluster.restored(backup) as raw:
        await raw.produce("t", wire.batch(b"b", b"c", b"d"))
        if first == "heartbeat":
            error = await heartbeat(raw, protocol, member)
        elif first == "commit":
            error = await raw.commit("g", "t", 3, *member)
        else:
            error = await (await Producer.start(raw)).commit_offset(3, *member)

        assert error == Code.UNKNOWN_MEMBER_ID
        assert (await raw.committed("g", "t")).offset == 1


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.parametrize("change", ["grown", "created again", "coordinator moved"])
async def test_a_change_after_a_restore_does_not_prevent_fencing(cluster, protocol, change):
    async with cluster.connected() as raw:
        backup = await commit_in_lost_ledgers(cluster, raw)
        member = await join(raw, protocol)

    async with cluster.restored(backup) as raw, Client(cluster.service_url) as client:
        if change == "grown":
            await client.admin.topics.grow("t", 2)
        elif change == "created again":
            await client.admin.topics.delete("t", force=True)
            await raw.create("t")
        else:
            broker = cluster.brokers[BROKERS[0]].broker
            hidden = await broker.parts.leaders.open_hidden(TopicName.parse(topic_of("g")))
            await broker.unload(hidden)

        assert await heartbeat(raw, protocol, member) == Code.UNKNOWN_MEMBER_ID


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
async def test_a_slow_clock_does_not_fence_a_member_that_joined_after_a_restore(cluster, protocol):
    async with cluster.connected() as raw:
        backup = await commit_in_lost_ledgers(cluster, raw)

    async with cluster.restored(backup) as raw:
        cluster.clock.wall_offset_ms -= 600_000
        member = await join(raw, protocol)

        assert await heartbeat(raw, protocol, member) == Code.NONE


@pytest.mark.parametrize("first", ["heartbeat", "commit"])
@pytest.mark.parametrize("membership", ["kept", "lost"])
async def test_a_fenced_member_cannot_commit_without_its_id(
    cluster, monkeypatch, first, membership
):
    async with cluster.connected() as raw:
        backup = await commit_in_lost_ledgers(cluster, raw)
        if membership == "lost":
            await cluster.brokers[BROKERS[0]].broker.unload(cluster.loaded(topic_of("g")))
        member = await raw.join_alone("g")

    async with cluster.restored(backup) as raw:
        if first == "heartbeat":
            assert await heartbeat(raw, "classic", member) == Code.UNKNOWN_MEMBER_ID
        else:
            assert await raw.commit("g", "t", 3, *member) == Code.UNKNOWN_MEMBER_ID

        assert await raw.commit("g", "t", 3) == Code.UNKNOWN_MEMBER_ID
        assert not await raw.commit("other", "t", 3)
        now_s = cluster.clock.monotonic_s
        monkeypatch.setattr(cluster.clock, "monotonic_s", lambda: now_s() + REJOIN_TIMEOUT_S)
        assert not await raw.commit("g", "t", 3)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
async def test_a_member_that_joined_after_a_restore_stays_when_its_coordinator_moves(
    cluster, protocol
):
    async with cluster.connected() as raw:
        backup = await commit_in_lost_ledgers(cluster, raw)

    async with cluster.restored(backup) as raw:
        member = await join(raw, protocol)
        await cluster.brokers[BROKERS[0]].broker.unload(cluster.loaded(topic_of("g")))

        assert await heartbeat(raw, protocol, member) == Code.NONE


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
