"""One writer and one reader for each family of clients. A new protocol adds its family here."""

import asyncio
from contextlib import closing
from itertools import chain, islice
from pathlib import Path
from typing import NamedTuple

import grpc
import pika
from confluent_kafka import Consumer, Producer, TopicPartition

from broker.protocols.rocketmq.conversion import ms_of, time_of
from magnetar import InitialPosition
from tests.broker.protocols.mqtt.raw import PERSISTENT, connected
from tests.broker.protocols.pulsar.cluster import BATCHED, EARLIEST, WAIT_MS, Cluster, received
from tests.broker.protocols.rocketmq import raw as rocketmq


class Record(NamedTuple):
    payload: bytes
    key: str
    headers: dict[str, str]
    event_time_ms: int

    @property
    def options(self) -> dict:
        """The arguments of `send`, which have the same names in the SDK and in Pulsar's client."""
        return {
            "properties": self.headers,
            "partition_key": self.key or None,
            "event_timestamp": self.event_time_ms or None,
        }


class Sdk:
    def __init__(self, cluster: Cluster) -> None:
        self._client = cluster.sdk_client()

    def write(self, topic: str, records: list[Record]) -> None:
        with self._client.create_producer(topic) as producer:
            for one in records:
                producer.send_async(one.payload, None, **one.options)
            producer.flush()

    def read(self, topic: str, count: int) -> list[Record]:
        with self._client.subscribe(topic, "s", initial_position=InitialPosition.Earliest) as one:
            messages = [one.receive(WAIT_MS) for _ in range(count)]
        return [
            Record(one.data, one.partition_key or "", one.properties, one.event_timestamp or 0)
            for one in messages
        ]


class Pulsar:
    def __init__(self, cluster: Cluster) -> None:
        self._client = cluster.pulsar_client()

    def write(self, topic: str, records: list[Record]) -> None:
        producer = self._client.create_producer(topic, batching_max_messages=7, **BATCHED)
        for one in records:
            producer.send_async(one.payload, None, **one.options)
        producer.flush()
        producer.close()

    def read(self, topic: str, count: int) -> list[Record]:
        return [
            Record(one.data(), one.partition_key(), one.properties(), one.event_timestamp())
            for one in received(self._client.subscribe(topic, "s", **EARLIEST), count)
        ]


class Kafka:
    """Each of its records has a timestamp, so it cannot keep a missing event time."""

    def __init__(self, cluster: Cluster) -> None:
        self._settings = {"bootstrap.servers": str(cluster.nodes[0].kafka_address), "log_level": 0}

    def write(self, topic: str, records: list[Record]) -> None:
        producer, name = Producer(self._settings), topic.rpartition("/")[2]
        for payload, key, headers, time_ms in records:
            producer.produce(name, payload, key or None, headers=headers, timestamp=time_ms)
        assert not producer.flush(WAIT_MS / 1000)

    def read(self, topic: str, count: int) -> list[Record]:
        with closing(Consumer(self._settings | {"group.id": "g"})) as consumer:
            consumer.assign([TopicPartition(topic.rpartition("/")[2], 0, 0)])
            messages = consumer.consume(count, WAIT_MS / 1000)
        return [
            Record(
                one.value(),
                (one.key() or b"").decode(),
                {name: value.decode() for name, value in one.headers() or ()},
                one.timestamp()[1],
            )
            for one in messages
        ]


class Amqp:
    """Its times are whole seconds. A message without a key has its queue's name as routing key."""

    def __init__(self, cluster: Cluster) -> None:
        self._parameters = pika.URLParameters(f"amqp://{cluster.nodes[1].amqp_address}")

    def declare(self, topic: str) -> str:
        """Make the topic a queue, which gets the messages from now on."""
        with pika.BlockingConnection(self._parameters) as connection:
            connection.channel().queue_declare(name := topic.rpartition("/")[2], durable=True)
        return name

    def write(self, topic: str, records: list[Record]) -> None:
        queue = self.declare(topic)
        with pika.BlockingConnection(self._parameters) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.exchange_declare(queue, "fanout")
            channel.queue_bind(queue, queue)
            for payload, key, headers, time_ms in records:
                properties = pika.BasicProperties(
                    headers=headers, timestamp=time_ms // 1000 or None
                )
                channel.basic_publish(queue if key else "", key or queue, payload, properties)

    def read(self, topic: str, count: int) -> list[Record]:
        queue = self.declare(topic)
        with pika.BlockingConnection(self._parameters) as connection:
            deliveries = connection.channel().consume(queue, inactivity_timeout=WAIT_MS / 1000)
            return [
                Record(
                    body,
                    method.routing_key.removeprefix(queue),
                    properties.headers or {},
                    1000 * (properties.timestamp or 0),
                )
                for method, properties, body in islice(deliveries, count)
            ]


class Mqtt:
    """It has no event time. Its topic is the key, so each message has one."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def _connected(self, topic: str, client_id: str):
        user = f"{topic.partition('://')[2]}/any"
        return connected(self._cluster.nodes[1].mqtt_address, client_id, user=user, **PERSISTENT)

    def subscribe(self, topic: str) -> None:
        """Create the session that gets the messages from now on."""

        async def run() -> None:
            async with self._connected(topic, "reader") as raw:
                await raw.subscribe("#")

        asyncio.run(run())

    def write(self, topic: str, records: list[Record]) -> None:
        async def run() -> None:
            async with self._connected(topic, "writer") as raw:
                for one in records:
                    assert not await raw.publish(
                        one.key, one.payload, user=[*chain(*one.headers.items())]
                    )

        asyncio.run(run())

    def read(self, topic: str, count: int) -> list[Record]:
        async def run() -> list[Record]:
            async with self._connected(topic, "reader") as raw:
                messages = await raw.receive(count)
            texts = [one.properties.get("user", []) for one in messages]
            return [
                Record(one.payload, one.topic, dict(zip(own[::2], own[1::2], strict=True)), 0)
                for one, own in zip(messages, texts, strict=True)
            ]

        return asyncio.run(run())


class RocketMq:
    """The key is the message group, and order is kept only within one. The time is never missing.

    Other families read some of its system properties as headers, which `without_own` removes.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    @staticmethod
    def without_own(record: Record) -> Record:
        headers = {n: text for n, text in record.headers.items() if not n.startswith("rocketmq.")}
        return record._replace(headers=headers)

    def _run(self, work):
        cluster = self._cluster
        trust = cluster.trust and grpc.ssl_channel_credentials(Path(cluster.trust).read_bytes())

        async def run():
            address = cluster.nodes[1].rocketmq_address
            async with rocketmq.connected(address, cluster.token, credentials=trust) as raw:
                return await work(raw)

        return cluster.run(run())

    def write(self, topic: str, records: list[Record]) -> None:
        async def send(raw: rocketmq.Raw) -> None:
            for payload, key, headers, time_ms in records:
                system = {"message_group": key, "born_timestamp": time_of(time_ms)}
                await raw.send(topic.rpartition("/")[2], payload, headers, **system)

        self._run(send)

    def read(self, topic: str, count: int) -> list[Record]:
        return [
            Record(
                one.body,
                one.system_properties.message_group,
                dict(one.user_properties),
                ms_of(one.system_properties.born_timestamp),
            )
            for one in self._run(lambda raw: raw.take(topic.rpartition("/")[2], count, ack=True))
        ]


FAMILIES = (Sdk, Pulsar, Kafka, Amqp, Mqtt, RocketMq)
