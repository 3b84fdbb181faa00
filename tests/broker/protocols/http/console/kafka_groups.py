"""Kafka's consumer groups for the console to show."""

import asyncio

from confluent_kafka import Consumer, Producer, TopicPartition

from tests.broker.protocols.http.console.world import World, namespace_of, tenant_of
from tests.broker.protocols.http.rest.world import token_of


def settings(world: World, topic: str, **more: object) -> dict[str, object]:
    return {
        "bootstrap.servers": ",".join(str(one.kafka_address) for one in world.nodes),
        "log_level": 0,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": f"{namespace_of(topic)}/{tenant_of(topic)}",
        "sasl.password": f"token:{token_of(tenant_of(topic))}",
    } | {name.replace("_", "."): value for name, value in more.items()}


async def orders(world: World) -> str:
    """Create a topic with 10 messages in each of two partitions."""
    topic = await world.topic(partitions=2)
    await world.client.admin.subscriptions.delete(topic, "billing")
    producer = Producer(settings(world, topic))
    for number in range(20):
        producer.produce("orders", b"%d" % number, partition=number % 2)
    assert not await asyncio.to_thread(producer.flush, 60)
    return topic


async def commit(consumer: Consumer, *offsets: int) -> None:
    listed = [TopicPartition("orders", *one) for one in enumerate(offsets)]
    await asyncio.to_thread(lambda: consumer.commit(offsets=listed, asynchronous=False))
