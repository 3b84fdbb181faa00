"""Pulsar's Python client with schemas, alone and together with the SDK."""

import json
from dataclasses import dataclass

import pulsar
import pytest
from pulsar import schema as their

from broker.protocols.pulsar import commands_pb2 as pb
from broker.protocols.pulsar.schemas import _schema_fields, schema_of
from magnetar import DeadLetterPolicy, InitialPosition
from magnetar.errors import IncompatibleSchema, InvalidArgument
from magnetar.schema import AvroSchema, JsonSchema, StringSchema
from magnetar.schema_info import SchemaInfo
from tests.broker.protocols.pulsar.cluster import EARLIEST, WAIT_MS, received
from tests.broker.schemas.avro_pairs import logical
from tests.broker.schemas.samples import V0, V1, record

pytestmark = pytest.mark.extended


class Order(their.Record):
    id = their.Integer(required=True)
    item = their.String(required=True)


class BadOrder(their.Record):
    id = their.String(required=True)


@dataclass
class OurOrder:
    id: int
    item: str


def avro(definition):
    return their.AvroSchema(None, definition)


def test_versions_count_from_zero_and_each_client_reads_with_the_writers(client, sdk, topic):
    sdk.admin.topics.create(topic, partitions=2)
    old = client.subscribe(topic, "old", schema=avro(V0))
    new = sdk.subscribe(topic, "new", schema=AvroSchema(None, V1))

    client.create_producer(topic, schema=avro(V0)).send({"id": 1}, partition_key="k")
    client.create_producer(topic, schema=avro(V1)).send({"note": "a", "id": 2}, partition_key="k")
    sdk.create_producer(topic, schema=AvroSchema(None, V1)).send(
        {"note": "b", "id": 3}, partition_key="k"
    )

    theirs = sorted(received(old, 3), key=lambda one: one.value()["id"])
    assert [one.value() for one in theirs] == [{"id": 1}, {"id": 2}, {"id": 3}]
    assert [one._message.int_schema_version() for one in theirs] == [0, 1, 1]
    ours = {tuple(new.receive(WAIT_MS).value.values()) for _ in range(3)}
    assert {frozenset(one) for one in ours} == {*map(frozenset, [("", 1), ("a", 2), ("b", 3)])}


def test_json_and_strings_cross_between_the_clients(client, sdk, topic):
    theirs = client.subscribe(topic, "theirs", schema=their.JsonSchema(Order))
    ours = sdk.subscribe(topic, "ours", schema=JsonSchema(OurOrder))
    texts = client.subscribe(f"{topic}-text", "s", schema=their.StringSchema())

    client.create_producer(topic, schema=their.JsonSchema(Order)).send(Order(id=1, item="tea"))
    sdk.create_producer(topic, schema=JsonSchema(OurOrder)).send(OurOrder(2, "jam"))
    sdk.create_producer(f"{topic}-text", schema=StringSchema()).send("é")

    assert [one.value().item for one in received(theirs, 2)] == ["tea", "jam"]
    assert [ours.receive(WAIT_MS).value.id for _ in range(2)] == [1, 2]
    assert received(texts, 1)[0].value() == "é"
    assert [one.schema for one in sdk.admin.schemas.list(f"{topic}-text")] == [SchemaInfo("STRING")]


def test_incompatible_clients_get_pulsars_error(client, sdk, topic):
    client.subscribe(topic, "first", schema=their.JsonSchema(Order))

    for schema in (their.JsonSchema(BadOrder), their.AvroSchema(Order), their.StringSchema()):
        with pytest.raises(pulsar.IncompatibleSchema):
            client.create_producer(topic, schema=schema)
        with pytest.raises(pulsar.IncompatibleSchema):
            client.subscribe(topic, "refused", schema=schema)
    client.create_producer(topic)
    sdk.admin.policies.set({"schema_validation_enforced": True}, topic=topic)
    sdk.admin.topics.unload(topic)

    with pytest.raises(pulsar.IncompatibleSchema):
        client.create_producer(topic)
    with pytest.raises(IncompatibleSchema, match="schema_validation_enforced"):
        sdk.create_producer(topic)
    assert len(sdk.admin.schemas.list(topic)) == 1
    assert [one.name for one in sdk.admin.topics.stats(topic).subscriptions] == ["first"]


def test_a_consumer_needs_the_unit_of_the_writer(client, sdk, topic):
    millis, micros = (record(at=logical("long", f"timestamp-{x}")) for x in ("millis", "micros"))
    sdk.create_producer(topic, schema=AvroSchema(None, millis))

    with pytest.raises(pulsar.IncompatibleSchema):
        client.subscribe(topic, "s", schema=their.AvroSchema(None, micros))


def test_a_chunked_dead_letter_has_the_version_of_its_new_topic(client, sdk, topic):
    sdk.admin.policies.set({"max_message_size_bytes": 5 << 20}, topic=topic)
    dead, value = f"{topic}-dead", {"note": "x" * (6 << 20), "id": 7}
    sdk.admin.schemas.upload(dead, SchemaInfo("AVRO", json.dumps(V0)))
    policy = DeadLetterPolicy(max_deliveries=1, dead_letter_topic=dead)
    failing = sdk.subscribe(topic, "s", schema=AvroSchema(None, V1), dead_letter_policy=policy)
    client.create_producer(topic, schema=avro(V1), chunking_enabled=True).send(value)

    message = failing.receive(WAIT_MS)
    assert message.value == value
    failing.negative_acknowledge(message, 0)

    [copy] = received(client.subscribe(dead, "theirs", schema=avro(V1), **EARLIEST), 1)
    assert (copy._message.int_schema_version(), copy.value()) == (1, value)
    reader = sdk.create_reader(dead, InitialPosition.Earliest, schema=AvroSchema(None, V0))
    assert reader.read_next(WAIT_MS).value == {"id": 7}


def test_a_key_value_schema_returns_as_it_came():
    value = json.dumps(record(id="long")).encode()
    data = bytes(4) + len(value).to_bytes(4, "big") + value
    types = {"key.schema.type": "STRING", "value.schema.type": "AVRO"}
    pairs = [{"key": key, "value": kind} for key, kind in types.items()]

    schema = schema_of(pb.Schema(type=15, data=data, properties=pairs))

    assert json.loads(schema.definition) == {"key": "", "value": record(id="long")}
    assert _schema_fields(schema, "t") == {
        "name": "t",
        "type": 15,
        "data": data,
        "properties": pairs,
    }
    with pytest.raises(InvalidArgument, match="truncated"):
        schema_of(pb.Schema(type=15, data=data[:-1]))
