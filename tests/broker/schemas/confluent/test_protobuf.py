"""The text of .proto files, compared with what protoc makes of it."""

from pathlib import Path

import grpc_tools
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from grpc_tools import protoc

from broker.schemas.confluent.conversion import Submitted, identified, text_of
from broker.schemas.confluent.protobuf_files import serialized
from broker.schemas.definitions import parse, why_unreadable
from magnetar.errors import InvalidArgument
from tests.broker.schemas.confluent.conftest import reference

INCLUDE = Path(grpc_tools.__file__).parent / "_proto"
PROTO3 = """
syntax = "proto3"; /* a
comment */ package shop.v1;  // another
import "google/protobuf/timestamp.proto";
option java_package = "com.example" ".shop"; option optimize_for = CODE_SIZE;
message Order {
  option deprecated = true;
  message Line { Kind kind = 1; enum Kind { option allow_alias = true; A = 0; B = 0; C = -2; } }
  map<string, Line> lines_by_name = 1;
  message Later {}
  optional string note = 0x2 [json_name = "Note", deprecated = true];
  oneof paid { google.protobuf.Timestamp at = 3; .shop.v1.Order.Later later = 4; }
  repeated sint64 counts = 010 [packed = false];
  reserved 20, 30 to 40, 100 to max; reserved "old", 'older';;
}
service Shop { rpc Buy(Order) returns (stream Order.Line);
  rpc Ask(stream Order) returns (Order) {} }
"""
PROTO2 = r"""
message Old {
  required string a = 1 [default = "x\"\n\303\251"]; optional bytes b = 2 [default = "\0\xff"];
  optional int32 c = 3 [default = -0x10]; optional double d = 4 [default = -inf];
  optional E e = 5 [default = ONE]; optional bool f = 6 [default = true];
  extensions 100 to 199; extend Old { optional Old inner = 101; }
}
enum E { ONE = 1; reserved 5 to 7; }
extend Old { repeated E more = 100; }
"""
EDITION = """
edition = "2023"; option features.field_presence = IMPLICIT;
message New { int32 a = 1 [features.field_presence = EXPLICIT]; reserved gone; }
"""
VISIBLE = """
edition = "2024"; import option "google/protobuf/descriptor.proto";
export message New { local enum E { A = 0; } export message Inner {} E export = 1; }
local enum Hidden { B = 0; }
"""


def proto(text):
    return identified(Submitted("PROTOBUF", text), {})


@pytest.mark.parametrize(
    "text",
    [PROTO3, PROTO2, EDITION, VISIBLE, (INCLUDE / "google/protobuf/type.proto").read_text()],
    ids=["proto3", "proto2", "edition", "visible", "type"],
)
def test_text_and_descriptor_are_the_same_schema(text, tmp_path):
    (tmp_path / "a.proto").write_text(text)
    assert not protoc.main(["", f"-I{tmp_path}", f"-I{INCLUDE}", f"-o{tmp_path}/out", "a.proto"])
    compiled = proto(
        serialized(FileDescriptorSet.FromString((tmp_path / "out").read_bytes()).file[0])
    )

    assert text_of(proto(text), "serialized") == text_of(compiled, "serialized")
    assert proto(text_of(compiled, "")).key == compiled.key == proto(text).key


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("message A {\n int32 a = ; }", "line 2: expected a number"),
        ("message A {", "ends too early"),
        ("/* " * 50_000, "does not end"),
        ("message A {" * 40, "nested more than"),
        ("; " * 70_000, "tokens"),
        ("message A { optional B b = 1; }", "B"),
        ("message A { optional int32 a = 1; optional int32 b = 1; }", "duplicate"),
        ('edition = "2023"; export message A {}', "found 'export'"),
        ('edition = "2024"; export service A {}', "expected a message or an enum"),
        ('import "other.proto";', "add it to the references"),
    ],
    ids=range(10),
)
def test_an_invalid_file_is_refused(text, problem):
    with pytest.raises(InvalidArgument, match=problem):
        proto(text)


def test_confluents_built_in_files_need_no_reference_and_their_options_count():
    head = 'syntax = "proto3"; import "confluent/meta.proto"; import "google/type/money.proto";'
    head += 'import "google/type/date.proto"; import "confluent/type/decimal.proto";'
    plain, tagged, other = (
        proto(f"{head} message A {{ {field}; confluent.type.Decimal b = 2; }}")
        for field in (
            "google.type.Money a = 1",
            'google.type.Money a = 1 [(confluent.field_meta) = { tags: ["PII", "x"] }]',
            "google.type.Date a = 1",
        )
    )

    assert plain.key != tagged.key
    assert not why_unreadable(parse(tagged.schema), parse(plain.schema))
    assert "google.type.Money" in why_unreadable(parse(other.schema), parse(plain.schema))


async def test_files_with_references_are_compared_message_by_message(api):
    kind, head = {"schemaType": "PROTOBUF"}, 'syntax = "proto3"; import "a/b.proto";'
    await api.register("a%2Fb.proto", 'syntax = "proto3"; package a; enum B { X = 0; }', **kind)
    kind["references"] = [reference("a/b.proto")]

    async def register(second):
        text = f"{head} message One {{ map<string, a.B> all = 1; }} {second}"
        return await api.register("s", text, **kind)

    schema_id = await register("message Two { int32 n = 1; }")

    found = await api.get(f"schemas/ids/{schema_id}?format=serialized")
    assert found["references"] == kind["references"]
    assert await api.register("s", found["schema"], **kind) == schema_id
    assert await register("message Two { string n = 1; }") == await register("") == -409
    assert await register("message Two { int64 n = 1; } message Three {}") > schema_id
