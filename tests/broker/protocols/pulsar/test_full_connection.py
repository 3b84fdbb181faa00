"""Consumers that share a connection get their messages fairly after it was full."""

import socket
from collections import Counter

import pytest

from broker.api.requests import SubscriptionKind
from broker.protocols.pulsar.client import PulsarClient
from tests.broker.protocols.pulsar.connecting import TOPIC, broker
from tests.broker.protocols.pulsar.raw import RawClient, connected

pytestmark = pytest.mark.extended

BUSY_TOPIC = f"{TOPIC}-busy"
BUSY_CONSUMER = 9
BUSY_MESSAGES = 80
SOCKET_BYTES = 64 << 10
SHARED = SubscriptionKind.SHARED


def shrink(transport, option: int) -> None:
    transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, option, SOCKET_BYTES)


@pytest.fixture
async def clients(monkeypatch):
    """A connection with small socket buffers, one for producers, and the SDK's client."""
    create = PulsarClient.__init__

    def create_small(client, context, transport) -> None:
        shrink(transport, socket.SO_SNDBUF)
        create(client, context, transport)

    monkeypatch.setattr(PulsarClient, "__init__", create_small)
    async with (
        broker() as (node, sdk),
        connected(node.pulsar_address) as client,
        connected(node.pulsar_address) as producer,
    ):
        shrink(client.writer, socket.SO_RCVBUF)
        yield client, producer, sdk


async def publish(producer: RawClient, producer_id: int, values: list[bytes]) -> None:
    for value in values:
        producer.publish(value, producer_id=producer_id)
        await producer.expect("send_receipt")


async def publish_while_full(client: RawClient, producer: RawClient, jobs: int) -> None:
    """Fill the client's connection from another topic, and then publish jobs."""
    await client.subscribe(BUSY_TOPIC, consumer_id=BUSY_CONSUMER)
    await producer.open_producer(TOPIC, 1)
    await producer.open_producer(BUSY_TOPIC, 2)
    await publish(producer, 1, [b"first"])  # dispatch reads the later ones from the tail cache
    await client.receive()
    await publish(producer, 2, [bytes(100_000)] * BUSY_MESSAGES)
    await publish(producer, 1, [b"job"] * jobs)


async def jobs_by_consumer(client: RawClient, jobs: int) -> dict[int, int]:
    ids = [(await client.receive())[0].consumer_id for _ in range(BUSY_MESSAGES + jobs)]
    return Counter(one for one in ids if one != BUSY_CONSUMER)


async def test_the_jobs_that_waited_are_shared_among_idle_workers(clients):
    client, producer, _ = clients
    for number in range(4):
        await client.subscribe(TOPIC, type=SHARED, consumer_id=number)

    await publish_while_full(client, producer, jobs=20)

    assert await jobs_by_consumer(client, 20) == {0: 5, 1: 5, 2: 5, 3: 5}


async def test_the_jobs_that_waited_go_to_the_first_priority_level(clients):
    client, producer, _ = clients
    await client.subscribe(TOPIC, type=SHARED, consumer_id=1, priority_level=1)
    await client.subscribe(TOPIC, type=SHARED, consumer_id=2, priority_level=0)

    await publish_while_full(client, producer, jobs=20)

    assert await jobs_by_consumer(client, 20) == {2: 20}


async def test_a_consumer_that_acknowledges_a_backlog_does_not_starve_another(clients):
    client, producer, sdk = clients
    await client.subscribe(TOPIC)
    await publish_while_full(client, producer, jobs=1)

    before_job = 0
    while (delivery := (await client.receive())[0]).consumer_id == BUSY_CONSUMER:
        before_job += 1
        client.send("ack", consumer_id=BUSY_CONSUMER, message_ids=[delivery.message_id])
        await sdk.admin.subscriptions.stats(BUSY_TOPIC, "s")  # the broker runs in between

    assert before_job < BUSY_MESSAGES // 2
