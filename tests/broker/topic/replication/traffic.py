"""Publishes to a replicated topic, and consumes from it."""

from typing import Any

from magnetar import Consumer, ConsumerType, Message
from tests.broker.topic.replication.clusters import TOPIC, WAIT_MS, Cluster


async def publish_delayed(site, text: str) -> None:
    async with await site.client.create_producer(TOPIC) as producer:
        await producer.send(text.encode(), deliver_after=600)


async def consume(cluster, count, leave=""):
    async with await subscribe(cluster) as consumer:
        messages = await receive(consumer, count)
        await consumer.acknowledge_many(one for text, one in messages.items() if text not in leave)


async def subscribe(cluster: Cluster, **options: Any) -> Consumer:
    return await cluster.client.subscribe(
        TOPIC,
        "s",
        consumer_type=ConsumerType.Shared,
        replicate_subscription_state_enabled=True,
        **options,
    )


async def receive(consumer: Consumer, count: int) -> dict[str, Message]:
    messages = [await consumer.receive(WAIT_MS) for _ in range(count)]
    return {message.data.decode(): message for message in messages}
