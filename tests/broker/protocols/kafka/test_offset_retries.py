"""librdkafka starts to read although its request for the committed offsets fails at first."""

import asyncio
from contextlib import closing

import pytest
from confluent_kafka import Consumer, TopicPartition

from broker.cluster.ownership.ownership import OwnerDecision, Verdict
from broker.features.groups.coordinator import Coordinator, topic_of
from magnetar.errors import ConnectionLoss
from tests.broker.protocols.kafka.confluent_calls import consume
from tests.broker.protocols.kafka.conftest import KAFKA
from tests.sim.kafka.wire import batch

pytestmark = pytest.mark.extended


@pytest.fixture
async def first_value(node, raw):
    """Returns the first value that a new consumer gets, after a commit before `next`."""
    await raw.produce("t", batch(b"consumed", b"next"))
    assert not await raw.commit("g", "t", 1)
    group = {"bootstrap.servers": str(node.kafka_address), "group.id": "g", "log_level": 0}

    def read(settings: dict, subscribes: bool = True) -> bytes:
        with closing(Consumer(group | settings)) as consumer:
            if subscribes:
                consumer.subscribe(["t"])
            else:
                consumer.assign([TopicPartition("t", 0)])
            return consume(1, consumer)[0].value()

    return lambda *arguments: asyncio.to_thread(read, *arguments)


@pytest.mark.parametrize(
    ("protocol", "subscribes"), [("classic", True), ("consumer", True), ("classic", False)]
)
async def test_a_consumer_follows_a_coordinator_that_moves(
    made, loaded, first_value, monkeypatch, protocol, subscribes
):
    topic, offsets = loaded(topic_of("g")), Coordinator.offsets

    async def moving(coordinator, group):
        taking = OwnerDecision(Verdict.HERE, former=topic.log.managed.owner)
        await other.broker.registry.obtain(topic.name, taking)
        return await offsets(coordinator, group)

    monkeypatch.setattr(Coordinator, "offsets", moving)
    async with made.broker("b2", **KAFKA) as other:
        assert await first_value({"group.protocol": protocol}, subscribes) == b"next"
        assert other.broker.registry.get(topic.name)


async def test_a_consumer_waits_for_a_coordinator_that_is_unavailable(first_value, monkeypatch):
    errors, offsets = [ConnectionLoss("no response from ZooKeeper")] * 4, Coordinator.offsets

    async def failing(coordinator, group):
        if errors:
            raise errors.pop()
        return await offsets(coordinator, group)

    monkeypatch.setattr(Coordinator, "offsets", failing)

    assert await first_value({"isolation.level": "read_uncommitted"}) == b"next"
    assert not errors
