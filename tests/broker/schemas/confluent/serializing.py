"""Kafka clients with Confluent's serializers."""

import asyncio
import json
from itertools import islice

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from tests.broker.schemas.confluent.conftest import Api

KEYS, VALUES = (SerializationContext("t", one) for one in (MessageField.KEY, MessageField.VALUE))


class Kafka:
    """A producer and a consumer of the topic `t`, which run in a thread."""

    def __init__(self, node, namespace="public/default", login=None, **registry):
        self._servers = {"bootstrap.servers": str(node.kafka_address), **(login or {})}
        self._registry = {"url": Api(node, namespace).url, **registry}

    async def with_registry(self, work):
        def run():
            with SchemaRegistryClient(self._registry) as registry:
                return work(registry)

        return await asyncio.to_thread(run)

    async def produce(self, serializer, value, key=None):
        def work(registry):
            results, producer = [], Producer(self._servers)
            producer.produce(
                "t",
                serializer(registry)(value, VALUES),
                key and AvroSerializer(registry, '"string"')(key, KEYS),
                on_delivery=lambda error, _: results.append(error),
            )
            producer.flush(30)
            assert results == [None]

        await self.with_registry(work)

    async def consume(self, deserializer, count=1):
        """Return (key, value) of the first records."""

        def work(registry):
            options = {"group.id": "g", "enable.auto.commit": False, "fetch.wait.max.ms": 10}
            consumer = Consumer(self._servers | options)
            consumer.assign([TopicPartition("t", 0, 0)])
            # A consumer that may not use its group reports that between the records.
            events = (consumer.poll(0.1) for _ in range(300))
            records = [*islice((x for x in events if x is not None and not x.error()), count)]
            consumer.close()
            keys, values = AvroDeserializer(registry), deserializer(registry)
            return [(keys(one.key(), KEYS), values(one.value(), VALUES)) for one in records]

        return await self.with_registry(work)


def avro(definition):
    return lambda registry: AvroSerializer(registry, json.dumps(definition))
