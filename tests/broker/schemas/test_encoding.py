"""Typed JSON becomes what the topic's own producers would send, or is refused."""

import json
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pytest
from google.protobuf.source_context_pb2 import SourceContext
from typer.testing import CliRunner

from broker.schemas.encoding import encode_text
from magnetar.cli.app import app
from magnetar.errors import InvalidArgument
from magnetar.schema import AvroSchema, JsonSchema, ProtobufNativeSchema
from magnetar.schema_info import SchemaInfo, SchemaVersion
from magnetar.sync import Client
from metadata.schemas import SchemaHistory
from tests.broker.schemas.samples import V0, info, record
from tests.broker.service.gateway.world import TOPIC, pair, refused
from tests.client.conftest import url

__all__ = ["url"]

MONEY = {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}
FIXED = {"type": "fixed", "name": "F", "size": 2}
COLOUR = {"type": "enum", "name": "C", "symbols": ["RED", "BLUE"]}


@dataclass
class Order:
    number: int
    anything: Any = None


def encoded(schema: SchemaInfo, text: str) -> bytes:
    return encode_text(SchemaHistory((SchemaVersion(0, schema, 0),)), text).payload


@pytest.mark.parametrize(
    ("kind", "given", "received"),
    [
        ("long", -(2**63), -(2**63)),
        ("boolean", True, True),
        ("double", 1, 1.0),
        (["null", "float", "double"], 0.1, 0.1),
        (["double", "long"], 2**60 + 1, 2**60 + 1),
        (["bytes", "string"], "abcd", "abcd"),
        (["string", "null"], None, None),
        ("bytes", "/wA=", b"\xff\0"),
        (FIXED, "/wA=", b"\xff\0"),
        (MONEY, "-1.5", Decimal("-1.50")),
        (FIXED | MONEY | {"type": "fixed"}, "0.01", Decimal("0.01")),
        (COLOUR, "BLUE", "BLUE"),
        ({"type": "array", "items": "string"}, ["é", ""], ["é", ""]),
        ({"type": "map", "values": {"type": "array", "items": "int"}}, {"k": []}, {"k": []}),
        (record("Inner", n=("int", 7)), {}, {"n": 7}),
    ],
)
def test_another_library_reads_the_avro(kind, given, received):
    definition = record(a=kind, end="string")

    payload = encoded(info(definition), json.dumps({"a": given, "end": "z"}))

    assert AvroSchema(None, definition).decode(payload) == {"a": received, "end": "z"}


@pytest.mark.parametrize(
    ("schema", "text", "problem"),
    [
        (info(V0), "hello", "Expecting value"),
        (info(V0), "{}", "field 'id' is missing"),
        (info(V0), '{"id": 1, "idd": 2}', "field 'idd' is not in the schema"),
        (info(V0), '{"id": 1.5}', "no valid long"),
        (info(V0), '{"id": true}', "no valid long"),
        (info(record(a="int")), '{"a": 2147483648}', "no valid int"),
        (info(record(a="float")), '{"a": 1e300}', "no valid float"),
        (info(record(a="double")), '{"a": NaN}', "not valid JSON"),
        (info(record(a=MONEY)), '{"a": "1.234"}', "no valid decimal"),
        (info(record(a=MONEY)), '{"a": "123.4"}', "no valid decimal"),
        (info(record(a=FIXED)), '{"a": "AA=="}', "no valid fixed"),
        (info(record(a=COLOUR)), '{"a": "GREEN"}', "no valid enum"),
        (info({"type": "array", "items": "int"}), str([0] * 30_000), "too complex"),
        (JsonSchema(Order).schema_info(), '{"number": "1"}', "field 'number' is"),
        (JsonSchema(Order, {"type": "object"}).schema_info(), "{", "Expecting property"),
        (ProtobufNativeSchema(SourceContext).schema_info(), '{"file": "a"}', 'named "file"'),
        (SchemaInfo("INT64"), "1", "whose type is INT64"),
    ],
    ids=lambda one: one[:30] if isinstance(one, str) else one.type,
)
def test_a_value_that_does_not_match_is_refused(schema, text, problem):
    with pytest.raises(InvalidArgument) as raised:
        encoded(schema, text)

    assert problem in str(raised.value)


def test_protobuf_is_encoded_and_text_stays_as_it_was_typed():
    schema, text = ProtobufNativeSchema(SourceContext), '{"number": 1, "anything": [2], "x": 3}'

    assert schema.decode(encoded(schema.schema_info(), '{"file_name": "a"}')).file_name == "a"
    assert encoded(JsonSchema(Order).schema_info(), text) == text.encode()
    assert encoded(SchemaInfo("STRING"), "{") == b"{"


async def test_the_gateway_takes_avro_but_no_json_for_an_avro_topic():
    async with pair() as two:
        await two.create(2)
        await two.admin.schemas.upload(TOPIC, info(V0))

        await refused(two.far.publish(b"\x02", b'{"id": 1}'), "INVALID_ARGUMENT", "is JSON")
        await two.far.publish(b"{")  # the number -62

        assert await two.stored() == [b"{"]


@pytest.mark.extended
def test_the_command_takes_avro_but_no_json_for_an_avro_topic(url):
    def produce(text: str):
        return CliRunner().invoke(app, ["produce", "typed", "-m", text, "--url", url])

    with Client(url) as client:
        client.admin.topics.create("typed")
        client.admin.schemas.upload("typed", info(V0))

        assert "the payload is JSON" in str(produce('{"id": 1}').exception)
        assert produce("{").exit_code == 0
        assert client.admin.topics.stats("typed").messages == 1
