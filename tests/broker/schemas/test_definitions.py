"""Validating, comparing and decoding, for each schema language."""

import json
from base64 import b64encode
from dataclasses import dataclass, field
from typing import Any, Literal

import pytest
from google.protobuf import descriptor_pb2
from google.protobuf.type_pb2 import Field

from broker.schemas.definitions import identity_of, normalized, parse, why_unreadable
from broker.schemas.language import Steps, TooComplex
from magnetar.errors import InvalidArgument
from magnetar.schema import AvroSchema, JsonSchema, ProtobufNativeSchema
from magnetar.schema_info import SchemaInfo
from tests.broker.schemas.samples import V0, V1, info, record


def problem(reader: SchemaInfo, writer: SchemaInfo) -> str:
    return why_unreadable(parse(normalized(reader)), parse(normalized(writer)))


def enum(*symbols):
    return {"type": "enum", "name": "Size", "symbols": symbols}


def lines(**fields):
    return record(lines=["null", {"type": "array", "items": record("Line", **fields)}])


def proto(**fields):
    """Each field is (number, label, type)."""
    file = descriptor_pb2.FileDescriptorProto(name="order.proto")
    message = file.message_type.add(name="Order")
    for name, (number, label, kind) in fields.items():
        message.field.add(name=name, number=number, label=f"LABEL_{label}", type=f"TYPE_{kind}")
    files = b64encode(descriptor_pb2.FileDescriptorSet(file=[file]).SerializeToString()).decode()
    return info({"fileDescriptorSet": files, "rootMessageTypeName": "Order"}, "PROTOBUF_NATIVE")


def document(required=(), more=(), **properties):
    described = {"type": "object", "properties": properties, "required": required, **dict(more)}
    return info(described, "JSON_SCHEMA")


def pair(value, key="STRING"):
    types = {"key.schema.type": key, "value.schema.type": "AVRO"}
    return SchemaInfo("KEY_VALUE", json.dumps({"key": "", "value": value}), types)


NUMBER, TEXT = {"type": "number"}, {"type": "string"}
ID = (1, "OPTIONAL", "INT32")
CLOSED = {"additionalProperties": False}


def negated(kind):
    return document(more={"$defs": {"x": kind}}, a={"not": {"$ref": "#/$defs/x"}})


COMPARISONS = [
    (info(V1), info(V0), ""),
    (info(V0), info(record(id="int")), ""),
    (info(record(id="int")), info(V0), "field 'id' is written as long, but read as int"),
    (info(lines(a="int", b="int")), info(lines(a="int")), "field 'lines.b' is not written"),
    (info(V0), info(record(id=["null", "long"])), "field 'id' is written as null"),
    (info(record(s=enum("S"))), info(record(s=enum("S", "M"))), "field 's' may be 'M'"),
    (info(record("Other", id="long")), info(V0), "record Order, but read as record Other"),
    (info(record("Other", id="int"), "JSON"), info(V0, "JSON"), ""),
    (info(record("Other", id="string"), "JSON"), info(V0, "JSON"), "field 'id'"),
    (info(record(id="int"), "PROTOBUF"), info(V0, "PROTOBUF"), "field 'id'"),
    (proto(key=(1, "OPTIONAL", "INT64"), b=(2, "OPTIONAL", "BOOL")), proto(id=ID), ""),
    (proto(id=(1, "OPTIONAL", "STRING")), proto(id=ID), "field 'id' is written as int32"),
    (proto(id=ID, b=(2, "REQUIRED", "BOOL")), proto(id=ID), "field 'b' is required"),
    (proto(id=ID), proto(id=(1, "REPEATED", "INT32")), "field 'id' is written as a list"),
    (document(a=NUMBER, b=TEXT), document(a={"type": "integer"}, c=TEXT), ""),
    (document(a={"anyOf": [TEXT, NUMBER]}), document(a=NUMBER), ""),
    (document(a={"$ref": "#"}, b=TEXT), document(a={"$ref": "#"}), ""),
    (document(a=NUMBER), document(a={"anyOf": [NUMBER, TEXT]}), "field 'a' is written as string"),
    (document(["a"], a=TEXT), document(a=TEXT), "field 'a' is required"),
    (document(more=CLOSED, a=TEXT), document(a=TEXT, b=TEXT), "field 'b' is written, but"),
    (document(a={"maximum": 5}), document(a={"maximum": 6}), "field 'a' may violate"),
    (document(a={"enum": [1]}), document(a={"enum": [1, 2]}), "field 'a' may be 2"),
    (document(a={"pattern": "x"}), document(a={"pattern": "y"}), "'pattern', and that change can"),
    (negated(TEXT), negated(TEXT), ""),
    (negated(TEXT), negated(NUMBER), "field 'a' may fit"),
    (pair(V1), pair(V0), ""),
    (pair(record(id="int")), pair(V0), "in the value, field 'id'"),
    (pair(V0, "INT8"), pair(V0), "the key is written as STRING"),
]


@pytest.mark.parametrize(("reader", "writer", "expected"), COMPARISONS)
def test_a_comparison_names_the_field(reader, writer, expected):
    found = problem(reader, writer)

    assert expected in found if expected else not found


@pytest.mark.parametrize(
    ("schema", "expected"),
    [
        (SchemaInfo("XML"), "unknown schema type"),
        (SchemaInfo("AVRO", "{"), "invalid AVRO"),
        (SchemaInfo("AVRO", " " * 300_000), "too large"),
        (SchemaInfo("AVRO", "[" * 100_000), "nested"),
        (SchemaInfo("AVRO", "[" * 200 + "]" * 200), "nested"),
        (info(record(id="missing")), "missing"),
        (info(["int"] * 2_001), "2,000 items"),
        (info({"type": "text"}, "JSON_SCHEMA"), "invalid JSON_SCHEMA"),
        (info({"$ref": "other.json"}, "JSON_SCHEMA"), "does not start with"),
        (info({"$ref": "#/nothing"}, "JSON_SCHEMA"), "names no schema"),
        (info({"anyOf": [True] * 1_001}, "JSON_SCHEMA"), "subschemas"),
        (info({"fileDescriptorSet": "", "rootMessageTypeName": "A"}, "PROTOBUF_NATIVE"), "A"),
        (info([], "KEY_VALUE"), "key and value"),
        (pair(V0, "KEY_VALUE"), "cannot be nested; give key.schema.type"),
    ],
)
def test_an_invalid_or_oversized_definition_is_refused(schema, expected):
    with pytest.raises(InvalidArgument, match=expected):
        parse(normalized(schema))


def test_a_comparison_that_would_take_too_long_refuses_the_schema():
    def union(prefix):
        return info([{"type": "fixed", "name": f"{prefix}{n}", "size": 1} for n in range(400)])

    assert "too complex" in problem(union("a"), union("b"))


def doubling(kind, levels=20):
    """Return a record with 2 ** levels fields of one type."""
    found = record("R0", a=kind)
    for level in range(1, levels):
        found = record(f"R{level}", a=found, b=f"R{level - 1}")
    return found


def test_a_type_that_is_used_many_times_is_compared_once():
    assert "is written as string" in problem(info(doubling("int")), info(doubling("string")))


@pytest.mark.parametrize(
    ("definition", "payload", "error"),
    [
        ({"type": "array", "items": "null"}, b"\xfe" * 8 + b"\x01", TooComplex),
        (doubling("null"), b"", TooComplex),
        ({"type": "array", "items": doubling("null", 30)}, b"\x02\x00", TooComplex),
        (record(next=["null", "Order"]), b"\x02" * 100_000, RecursionError),
        ("long", b"\xff" * 200_000, ValueError),
        (V0, b"\x02\x02", ValueError),
    ],
    ids=range(6),
)
def test_decoding_any_payload_ends(definition, payload, error):
    with pytest.raises(error):
        parse(info(definition)).decode(payload, Steps(5_000))


def test_the_payloads_of_the_sdk_are_decoded():
    avro = AvroSchema(None, record(a=["double", "long"], b={"type": "map", "values": enum("S")}))
    protobuf, value = ProtobufNativeSchema(Field), {"a": 0.5, "b": {"k": "S"}}

    assert parse(avro.schema_info()).decode(avro.encode(value), Steps(99)) == value
    payload = protobuf.encode(Field(kind="TYPE_BOOL", options=[{"name": "o"}]))
    found = parse(protobuf.schema_info()).decode(payload, Steps(99))
    assert (found["kind"], found["number"], found["options"]) == ("TYPE_BOOL", 0, [{"name": "o"}])


def test_formatting_and_properties_do_not_make_another_schema():
    indented = SchemaInfo("AVRO", json.dumps(V0, indent=2, sort_keys=True), {"by": "me"})

    assert identity_of(indented) == identity_of(info(V0)) != identity_of(info(V0, "JSON"))
    assert identity_of(pair(V0)) != identity_of(pair(V0, "INT8"))


@dataclass
class Tree:
    size: Literal["S", "M"]
    children: list[Tree]
    pair: tuple[int, str]
    either: list[int] | list[Leaf]
    leaf: Leaf | None = None
    anything: dict[str, Any] = field(default_factory=dict)


@dataclass
class Leaf:
    weight: float


@pytest.mark.parametrize("kind", [Tree, list[Tree], dict[str, Leaf], int | None, Any])
def test_a_python_type_is_described_in_valid_avro(kind):
    schema = JsonSchema(kind).schema_info()

    assert not problem(schema, schema)


def test_only_fields_without_a_default_are_needed():
    written = record(size="string", children={"type": "array", "items": "Order"})

    assert "field 'pair'" in problem(JsonSchema(Tree).schema_info(), info(written, "JSON"))
    fields = json.loads(JsonSchema(Tree).schema_info().definition)["fields"]
    assert [one["name"] for one in fields if "default" in one] == ["leaf", "anything"]
