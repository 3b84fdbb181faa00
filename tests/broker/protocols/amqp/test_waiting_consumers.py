"""A consumer without a prefetch limit gets a whole burst, however small the queue's limits are."""

import pytest

from tests.broker.protocols.amqp.raw import connected

pytestmark = pytest.mark.extended

BODIES = [b"%d" % number for number in range(500)]
LIMITS = {
    "time": {"message_ttl": 0},
    "length": {"max_length": 1},
    "bytes": {"max_length_bytes": 4, "overflow": "reject-publish"},
}


@pytest.mark.parametrize("limit", LIMITS)
async def test_no_message_is_discarded_while_credit_is_on_its_way(cluster, limit, monkeypatch):
    monkeypatch.setattr("broker.protocols.amqp.consuming.MAX_CREDIT", 4)
    monkeypatch.setattr("broker.features.queues.owned_queue.WAITING_TTL_MS", 600_000)
    here, there = (one.amqp_address for one in cluster.nodes)
    async with connected(here) as publisher, connected(there) as consumer:
        queue = await publisher.declare(f"burst-{limit}", **LIMITS[limit])
        await consumer.consume(queue, no_ack=True)
        await consumer.count(queue)  # the owner has the credit now

        await publisher.publish(queue, *BODIES)

        assert await consumer.bodies(len(BODIES)) == BODIES
