"""If a message is stored, so are all that were confirmed before it."""

import asyncio

import pytest

from broker.settings import BrokerLimits
from tests.chaos.traffic import Traffic, read_log
from tests.features.cluster import FeatureCluster, client_of
from tests.features.random_kills import kill_at_random
from tests.support.cluster import COLLECTING_BOOKIE

pytestmark = pytest.mark.timeout(240)

ROUNDS, BETWEEN_KILLS = 4, 300


@pytest.fixture
def options() -> dict:
    """Run maintenance and garbage collection, which must not delete confirmed messages."""
    return {"limits": BrokerLimits(maintenance_interval_s=0.5), "bookie": COLLECTING_BOOKIE}


@pytest.mark.parametrize("seed", [1])
async def test_nothing_confirmed_is_lost_and_no_gap_arises(
    cluster: FeatureCluster, topic: str, seed: int
) -> None:
    traffic = Traffic(cluster.service_url, topic)
    running = asyncio.create_task(traffic.run())

    async def confirmed_more() -> None:
        async with asyncio.timeout(60):
            await traffic.until_confirmed(BETWEEN_KILLS)

    killed = await kill_at_random(cluster, seed, ROUNDS, confirmed_more)
    traffic.stop()
    await running
    log = await read_log(cluster.service_url, topic)

    assert len(killed) == 2 * ROUNDS
    assert traffic.failures == []
    traffic.check(log)
    assert len(log) == traffic.sent


async def test_a_striped_topic_continues_when_a_bookie_dies_and_there_is_no_spare(
    cluster: FeatureCluster, topic: str
) -> None:
    contents = [b"%d" % number for number in range(12)]
    async with client_of(cluster) as client:
        await client.admin.topics.create(topic)
        await client.admin.policies.set({"ensemble_size": 3, "write_quorum": 2}, topic=topic)
        consumer = await client.subscribe(topic, "s")
        producer = await client.create_producer(topic, send_timeout_millis=20_000)
        for number, content in enumerate(contents):
            if number == 6:
                await cluster.kill(cluster.bookie_names[0])
            await producer.send(content)

        received = [await consumer.receive(30_000) for _ in contents]
        await consumer.acknowledge_many(received)

    assert [one.data for one in received] == contents
