"""The files that people upload, and the differences between two versions."""

import json

import pytest

from broker.schemas.definitions import identity_of, normalized, parse
from broker.schemas.differences import MAX_COMPARED_LINES, changed_fields, changed_lines
from broker.schemas.files import SchemaFile, root_message, schema_in, text_of
from magnetar.cli.admin.schema_files import read_imports, read_schema
from magnetar.errors import InvalidArgument
from magnetar.schema_info import SchemaInfo
from tests.broker.schemas.samples import V0, info, record

PROTO = """// Größen in cm
syntax = "proto3";
package shop;
import "google/protobuf/timestamp.proto";
message Item { string name = 1; }
message Order {
  int64 id = 1;
  repeated Item items = 2;
  google.protobuf.Timestamp placed = 3;
}
"""
AVRO = json.dumps(V0, indent=1)
OBJECT = {"type": "object", "properties": {"url": {"default": "http://a/*b*/"}}}


def uploaded(text, kind="", latest=None, **more):
    found = normalized(schema_in(SchemaFile(SchemaInfo(kind, text), **more), latest))
    parse(found)
    return found


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("text", [PROTO, f"// a\n/* b */ {AVRO} // c"], ids=["proto", "avro"])
def test_a_file_has_the_same_schema_however_it_is_saved(tmp_path, text, newline, encoding):
    (tmp_path / "file").write_bytes(text.replace("\n", newline).encode(encoding))

    assert identity_of(uploaded(read_schema(tmp_path / "file"))) == identity_of(uploaded(text))


@pytest.mark.parametrize(
    "text, given, found",
    [
        (PROTO, "protobuf", "PROTOBUF_NATIVE"),
        (AVRO, "", "AVRO"),
        (AVRO, "json", "JSON"),
        (AVRO, "protobuf", "PROTOBUF"),
        (json.dumps(OBJECT), "", "JSON_SCHEMA"),
        (json.dumps(OBJECT), "json", "JSON_SCHEMA"),
        (json.dumps({"type": "JSON", "schema": AVRO, "properties": {}}), "", "JSON"),
        (json.dumps({"id": 7, "schemaType": "PROTOBUF", "schema": PROTO}), "", "PROTOBUF_NATIVE"),
        (json.dumps({"type": "STRING", "schema": ""}), "", "STRING"),
    ],
)
def test_the_text_decides_the_type(text, given, found):
    assert uploaded(text, given).type == found


def test_what_looks_like_a_comment_in_a_string_is_kept():
    assert json.loads(text_of(uploaded(json.dumps(OBJECT)))) == OBJECT


@pytest.mark.parametrize(
    "text, kind, more, problem",
    [
        (PROTO, "avro", {}, "is a .proto file, not AVRO"),
        (PROTO.replace("id = 1;", "id = ;"), "", {}, "line 7"),
        (PROTO.replace("google/protobuf/t", "t"), "", {}, "imports 'timestamp.proto'"),
        (PROTO, "", {"message": "Bill"}, "use one of shop.Item, shop.Order"),
        ('syntax = "proto3";', "", {}, "has no message"),
        ("// a\n{\n  1\n}", "", {}, "line 3"),
        ("protocol Shop {}", "", {}, "convert Avro IDL"),
        (json.dumps(OBJECT), "avro", {}, "use JSON_SCHEMA"),
        (PROTO, "", {"imports": {"a.proto": " " * 300_000}}, "imported files are too large"),
        ("", "avro", {}, "is empty"),
    ],
)
def test_a_refusal_says_what_is_wrong(text, kind, more, problem):
    with pytest.raises(InvalidArgument, match=problem):
        uploaded(text, kind, **more)


def test_the_message_is_the_named_one_or_the_previous_or_the_first():
    named = uploaded(PROTO, message="Order")

    assert root_message(named) == root_message(uploaded(PROTO, latest=named)) == "shop.Order"
    assert root_message(uploaded(PROTO)) == "shop.Item"
    assert text_of(named) == PROTO


def test_imports_are_found_from_the_folders_above(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "money.proto").write_text('syntax = "proto3"; message Money { int64 cents = 1; }')
    (tmp_path / "shop/item.proto").write_text(
        'syntax = "proto3"; import "money.proto"; message Item { Money price = 1; }'
    )
    text = 'syntax = "proto3"; import "shop/item.proto"; message Order { Item item = 1; }'

    found = uploaded(text, imports=read_imports(tmp_path / "shop/order.proto", text))

    assert root_message(found) == "Order"


@pytest.mark.parametrize(
    "old, new, changes",
    [
        (
            info(record(id="int", gone="string", to=record("To", city="string"))),
            info(record(id="long", to=record("To", city="string", zip=(["null", "int"], None)))),
            [
                ("id", "changed", "int", "long"),
                ("to.zip", "added", "", "null or int, default null"),
                ("gone", "removed", "string", ""),
            ],
        ),
        (
            info({"type": "object", "properties": {"a": {"type": "string"}}}, "JSON_SCHEMA"),
            info(
                {
                    "type": "object",
                    "title": "no field",
                    "required": ["a"],
                    "properties": {"a": {"type": "string", "maxLength": 3}},
                },
                "JSON_SCHEMA",
            ),
            [("a", "changed", "string", "string, required, maxLength 3")],
        ),
        (
            uploaded(PROTO),
            uploaded(PROTO.replace("repeated Item items = 2", "Item items = 4")),
            [("shop.Order.items", "changed", "repeated shop.Item = 2", "shop.Item = 4")],
        ),
        (SchemaInfo("STRING"), info("int"), [("(the value)", "changed", "STRING", "AVRO")]),
    ],
    ids=["avro", "json", "protobuf", "type"],
)
def test_fields_are_added_removed_or_changed(old, new, changes):
    assert [(x.path, x.change, x.before, x.after) for x in changed_fields(old, new)] == changes


def test_lines_are_compared_with_their_context_and_within_a_limit():
    old = "\n".join("abcdefghijk")
    expected = ["@@", " c", " d", " e", "-f", "+F", " g", " h", " i", "@@"]
    long = "\n".join(map(str, range(MAX_COMPARED_LINES)))

    assert [*changed_lines(old, old.replace("f", "F"))] == expected
    assert [*changed_lines(old, old)] == []
    assert [*changed_lines("", "\ud800")] == ["+\\ud800"]
    assert len([*changed_lines(long, f"a\n{long}\nz")]) == 2 * MAX_COMPARED_LINES + 2
