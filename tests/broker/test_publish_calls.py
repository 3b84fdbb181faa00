"""Guards the cost of single messages by counting Python calls, without a clock."""

from contextlib import AsyncExitStack
from functools import partial
from itertools import count

from broker.protocols.kafka.messages.records import ProducePartition, ProduceRequest, ProduceTopic
from tenants.policies import TopicPolicies
from tests.broker.call_counts import calls_per_message, total
from tests.broker.protocols.kafka import raw
from tests.broker.protocols.pulsar.connecting import TOPIC, broker
from tests.broker.protocols.pulsar.raw import connected
from tests.features.cluster import client_of
from tests.sim.kafka import wire
from tests.support.cluster import BOOKIES, ClusterOnDisk, InProcessCluster

PRODUCERS = 40
PARTITIONS = 30
CONNECTIONS = 10


async def test_many_producers_of_the_sdk_that_await_each_message(tmp_path):
    cluster = ClusterOnDisk(tmp_path)
    async with cluster, client_of(cluster) as client:
        producers = [await client.create_producer("orders") for _ in range(PRODUCERS)]

        calls = await calls_per_message([partial(one.send, bytes(1_000)) for one in producers])

    assert 10 < total(calls, "broker/") < 22
    assert 0 < total(calls, "broker/topic/publishing/appending.py:count") < 0.5
    assert 0 < total(calls, "broker/topic/publishing/appending.py:_send_receipts") < 0.5
    assert 10 < total(calls, "client/magnetar/sending/") < 26
    assert total(calls, "client/magnetar/sending/producer.py:_write") < 0.5


async def test_many_producers_of_one_pulsar_connection():
    async with broker() as (node, _), connected(node.pulsar_address) as client:
        for number in range(PRODUCERS):
            await client.open_producer(TOPIC, number)

        async def send_with_all() -> None:
            for number in range(PRODUCERS):
                client.publish(bytes(1_000), producer_id=number)
            for _ in range(PRODUCERS):
                await client.expect("send_receipt")

        calls = await calls_per_message([send_with_all])

    assert 10 < total(calls, "broker/", "client/magnetar/entry/") / PRODUCERS < 35
    assert total(calls, "broker/protocols/pulsar/inbound.py:_read_options") < PRODUCERS / 4


async def test_kafka_requests_with_a_small_batch_for_each_of_many_partitions():
    sequences = count(0, 4)

    async def send_to_all() -> None:
        numbering = {"producer_id": 7, "producer_epoch": 0, "base_sequence": next(sequences)}
        batch = wire.batch(*[b"m"] * 4, **numbering)
        parts = [ProducePartition(index, batch) for index in range(PARTITIONS)]
        response = await client.call(ProduceRequest(topics=[ProduceTopic("t", parts)]))
        assert not any(one.error for one in response.topics[0].partitions)

    cluster = InProcessCluster(bookies=BOOKIES, policies=TopicPolicies())
    async with (
        cluster,
        cluster.broker("b1", kafka_port=0) as node,
        raw.connected(node.kafka_address) as client,
    ):
        await client.create("t", PARTITIONS)
        calls = await calls_per_message([send_to_all])

    of_the_client = total(calls, "broker/protocols/kafka/codec.py")
    assert 5 < (total(calls, "broker/protocols/kafka/") - of_the_client) / PARTITIONS < 13
    assert 20 < total(calls, "broker/topic/") / PARTITIONS < 36
    assert 15 < total(calls, "ledger/") / PARTITIONS < 34
    assert total(calls, "ledger/bookie_link.py:send_adds") < 2 * len(BOOKIES)


async def test_many_kafka_connections_that_await_each_message():
    sequences = count()

    async def send_with_all() -> None:
        sequence = next(sequences)
        for number, client in enumerate(clients):
            numbering = {"producer_id": number, "producer_epoch": 0, "base_sequence": sequence}
            client.send(wire.produce("t", wire.batch(bytes(1_000), **numbering)))
        for client in clients:
            assert not (await client.receive()).topics[0].partitions[0].error

    cluster = InProcessCluster(bookies=BOOKIES, policies=TopicPolicies())
    async with cluster, cluster.broker("b1", kafka_port=0) as node, AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(raw.connected(node.kafka_address))
            for _ in range(CONNECTIONS)
        ]
        await clients[0].create("t")
        calls = await calls_per_message([send_with_all])

    of_the_client = total(calls, "broker/protocols/kafka/codec.py")
    assert 20 < (total(calls, "broker/") - of_the_client) / CONNECTIONS < 60
    assert 0 < total(calls, "broker/protocols/kafka/produce_turn.py:_begin") < CONNECTIONS / 2
    assert total(calls, "broker/protocols/kafka/connection.py:_handle_next") == 0
