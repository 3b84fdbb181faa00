"""Pulsar's consumers with a schema read what has Confluent's prefix."""

import asyncio
import json
from dataclasses import dataclass

import pulsar
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf.source_context_pb2 import SourceContext
from pulsar import schema as their

from broker.protocols.pulsar.prefixes import MAX_MISSES, Prefixes
from magnetar import Client
from magnetar.schema import AvroSchema, JsonSchema, ProtobufNativeSchema
from tests.broker.protocols.pulsar.cluster import EARLIEST, received
from tests.broker.protocols.pulsar.raw import connected
from tests.broker.schemas.samples import V0, V1, record
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually


@dataclass
class Order:
    id: int


class TheirOrder(their.Record):
    id = their.Integer(required=True)


def send(sdk, topic, schema, *values):
    with sdk.create_producer(topic, schema=schema, confluent_prefix=True) as producer:
        producer.send_many(values).result()


@pytest.mark.parametrize("kind", [pulsar.ConsumerType.Exclusive, pulsar.ConsumerType.Shared])
def test_avro_is_resolved_with_its_writers_schema_also_a_new_one(client, sdk, topic, kind):
    send(sdk, topic, AvroSchema(None, V0), {"id": 4711}, {"id": 2})
    consumer = client.subscribe(topic, "s", kind, their.AvroSchema(None, V0), **EARLIEST)
    raw = client.subscribe(topic, "raw", **EARLIEST)
    found = received(consumer, 2)

    send(sdk, topic, AvroSchema(None, V1), {"note": "first in the record", "id": 3})
    client.create_producer(topic, schema=their.AvroSchema(None, V0)).send({"id": 4})
    found += received(consumer, 2)

    assert [one.value() for one in found] == [{"id": number} for number in (4711, 2, 3, 4)]
    assert [one.data()[0] for one in received(raw, 4)] == [0, 0, 0, 8]


@pytest.mark.parametrize("cluster", ["plain"], indirect=True)
def test_confluents_own_serializer_is_understood(cluster, client, sdk, topic):
    definition = record(account="long", cents="long")
    url = f"http://{cluster.nodes[0].admin_address}/registry/public/default"
    context = SerializationContext(topic.rpartition("/")[2], MessageField.VALUE)
    value = {"account": 4711, "cents": 2500}
    with SchemaRegistryClient({"url": url}) as registry:
        payload = AvroSerializer(registry, json.dumps(definition))(value, context)
    sdk.create_producer(topic).send(payload)

    consumer = client.subscribe(topic, "s", schema=their.AvroSchema(None, definition), **EARLIEST)

    assert received(consumer, 1)[0].value() == value


def test_json_loses_its_prefix(client, sdk, topic):
    send(sdk, topic, JsonSchema(Order), Order(7))

    consumer = client.subscribe(topic, "s", schema=their.JsonSchema(TheirOrder), **EARLIEST)

    assert received(consumer, 1)[0].value().id == 7


def test_plain_avro_that_starts_like_a_prefix_is_unchanged(client, sdk, topic):
    definition = record(zero="int", text="string")
    values = [{"zero": 0, "text": f"{number:03}"} for number in range(2 * MAX_MISSES)]
    schema = AvroSchema(None, definition)
    sdk.create_producer(topic).send_many([*map(schema.encode, values)]).result()
    send(sdk, topic, schema, values[0])

    consumer = client.subscribe(topic, "s", schema=their.AvroSchema(None, definition), **EARLIEST)

    assert [one.value() for one in received(consumer, len(values) + 1)] == [*values, values[0]]


async def test_a_redelivery_during_the_lookup_keeps_the_order_and_the_permits(monkeypatch):
    lookups, look_up = [], Prefixes.look_up

    async def first_hangs(self, ids):
        lookups.append(ids)
        await (asyncio.Event().wait() if len(lookups) == 1 else look_up(self, ids))

    monkeypatch.setattr(Prefixes, "look_up", first_hangs)
    schema, values = ProtobufNativeSchema(SourceContext), [SourceContext(file_name=x) for x in "ab"]
    described = {"name": "t", "type": 20, "data": schema.schema_info().definition.encode()}
    async with (
        InProcessCluster() as made,
        made.broker("b1", pulsar_port=0) as node,
        Client(f"magnetar://{node.address}") as sdk,
        connected(node.pulsar_address) as raw,
    ):
        producer = await sdk.create_producer("t", schema=schema, confluent_prefix=True)
        for value in values:
            await producer.send(value)
        await raw.subscribe("t", permits=2, schema=described)
        await eventually(lambda: lookups)

        raw.send("redeliver", consumer_id=1)

        found = [(await raw.receive())[1] for _ in values]
    assert found == [[one.SerializeToString()] for one in values]
