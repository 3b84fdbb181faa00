"""Acknowledgements that wait to share a write are stored by a close, a move or the next owner."""

import pytest

from broker.protocols.amqp.methods import Method
from tests.broker.protocols.amqp.brokers import cluster, short_leases
from tests.broker.protocols.amqp.raw import Closed

__all__ = ["cluster", "short_leases"]

pytestmark = pytest.mark.extended

BODIES = [b"a", b"b", b"c", b"d"]


@pytest.fixture(autouse=True)
def _no_write_by_time(monkeypatch):
    monkeypatch.setattr("broker.topic.subscriptions.write_timer.INTERVAL_S", 3_600)


@pytest.fixture(params=["at the owner", "at another broker"])
async def worker(request, cluster):
    """A client that has acknowledged the first two messages of `q`, which is not stored yet."""
    producer = await cluster.client(node := await cluster.add())
    await producer.declare("q")
    await producer.publish("q", *BODIES)
    client = await cluster.client(node if request.param == "at the owner" else await cluster.add())
    for body in BODIES[:2]:
        delivery = await client.get("q", no_ack=False)
        assert delivery.body == body
        client.send(Method.BASIC_ACK, delivery.tag, False)
    assert await client.count("q") == 2
    subscription = cluster.loaded("q")[1].subscription_named("queue")
    assert (subscription.cursor.floor, subscription.durable_floor) == (2, 0)
    return client


async def test_a_close_stores_them(cluster, worker):
    await worker.close()

    assert cluster.loaded("q")[1].subscription_named("queue").durable_floor == 2


async def test_a_close_stores_those_of_a_channel_that_has_failed(cluster, worker):
    with pytest.raises(Closed):
        await worker.count("missing")

    await worker.close()

    assert cluster.loaded("q")[1].subscription_named("queue").durable_floor == 2


@pytest.mark.parametrize("uses_get", [False, True])
@pytest.mark.parametrize("closes_channel", [False, True])
async def test_a_close_stores_automatic_acknowledgements(cluster, uses_get, closes_channel):
    client = await cluster.client(await cluster.add())
    await client.declare("q")
    await client.publish("q", *BODIES)
    if uses_get:
        assert await client.drained("q") == BODIES
    else:
        await client.consume("q", no_ack=True)
        assert await client.bodies(4) == BODIES

    await (client.call(Method.CHANNEL_CLOSE, 200, "", 0, 0) if closes_channel else client.close())

    assert cluster.loaded("q")[1].subscription_named("queue").durable_floor == 4


@pytest.mark.parametrize("how", ["unload", "abandon"])
async def test_the_next_owner_gets_them(cluster, worker, how):
    await cluster.reload("q", how)

    assert await worker.drained("q") == BODIES[2:]


async def test_a_stopping_broker_stores_them(cluster, worker):
    for node in cluster.nodes[::-1]:
        await node.stop()
    client = await cluster.client(await cluster.add())

    assert await client.drained("q") == BODIES[2:]
