"""Which changes of a .proto file the registry allows, compared with what protobuf reads."""

from collections import Counter

import pytest

from broker.schemas.confluent.conversion import Submitted, identified
from broker.schemas.definitions import parse, why_unreadable
from broker.schemas.files import SchemaFile, schema_in
from broker.schemas.language import Steps
from magnetar.schema_info import SchemaInfo
from tests.broker.schemas.protobuf_pairs import is_read_correctly, pair


def uploaded(text):
    """Return a schema with a root message, as the SDK and Pulsar's clients have it."""
    return schema_in(SchemaFile(SchemaInfo("", text), "Order"), None)


def registered(text):
    return identified(Submitted("PROTOBUF", text), {}).schema


def problem(form, reader, writer):
    return why_unreadable(parse(form(reader)), parse(form(writer)))


@pytest.mark.parametrize(
    "seeds", [range(40), pytest.param(range(40, 300), marks=pytest.mark.extended)]
)
def test_generated_changes_are_refused_exactly_if_a_reader_fails_or_misreads(seeds):
    verdicts = Counter[bool]()
    for seed in seeds:
        old, new = pair(seed)
        for reader, writer in ((new, old), (old, new)):
            is_allowed = not problem(uploaded, reader, writer)
            is_read = is_read_correctly(uploaded(reader), uploaded(writer))
            assert is_allowed == is_read, (seed, reader, writer)
            assert is_read or problem(registered, reader, writer), (seed, reader, writer)
            verdicts[is_allowed] += 1

    assert min(verdicts[True], verdicts[False]) > len(seeds) // 2


def order(body, syntax="proto3"):
    head = f'edition = "{syntax}";' if syntax.isdigit() else f'syntax = "{syntax}";'
    head += 'import "google/protobuf/duration.proto"; import "google/protobuf/timestamp.proto";'
    return f"{head} package shop; message Order {{ {body} }} message One {{}} message Two {{}}"


def oneof(name, *members):
    return f"oneof {name} {{ {' '.join(members)} }}"


A, B = "string a = 1;", "string b = 2;"
ENTRY = "message E { string key = 1; string value = 2; }"
MAP, LIST = f"{ENTRY} map<string, string> a = 1;", f"{ENTRY} repeated E a = 1;"
ALLOWED = [
    (order(oneof("x", A, B)), order(A)),
    (order(oneof("x", A, B)), order(oneof("x", A))),
    (order(oneof("y", A, B)), order(oneof("x", A, B))),
    (order(A + B), order(oneof("x", A, B))),
    (order(A), order(f"optional {A} optional {B}")),
    (order(oneof("x", A)), order(f"optional {A}")),
    (order(f"repeated {A}"), order(f"optional {A}")),
    (order("repeated int32 a = 1;"), order("int32 a = 1;")),
    (order("int32 a = 1;"), order("int64 a = 1;")),
    (order("map<string, int64> b = 1;"), order("map<string, int32> a = 1;")),
    (order("string old_a = 1; int32 a = 2;"), order(A)),
    (order(A), order("string old_a = 1; int32 a = 2;")),
    (order("enum E { X = 0; Z = 1; } E e = 1;"), order("enum E { X = 0; Y = 1; W = 2; } E e = 1;")),
    (order(A, "2023"), order(f"optional {A}", "proto2")),
]
MISREAD = [
    (order(oneof("x", A, B)), order(A + B), "'b' may be written with 'a', but the oneof 'x'"),
    (order(oneof("x", A, B)), order(oneof("x", A) + B), "the oneof 'x' keeps one"),
    (order(oneof("z", A, B)), order(oneof("x", A) + oneof("y", B)), "the oneof 'z' keeps one"),
    (order(oneof("x", A, B)), order(f"optional {A} optional {B}"), "the oneof 'x' keeps one"),
    (order(A), order(f"repeated {A}"), "as a list, but read as one value"),
    (order(MAP), order(LIST), "as a list, but read as a map"),
    (order("string b = 1; string a = 2;"), order(A + B), "'b' has the number with which 'a'"),
    (
        order("enum E { X = 0; Z = 1; Y = 2; } E e = 1;"),
        order("enum E { X = 0; Y = 1; Z = 2; } E e = 1;"),
        "may be Y, which is read as Z",
    ),
    (order("int32 a = 1 [default = 5];", "2023"), order("int32 a = 1;"), "has another default"),
    (order("google.protobuf.Duration a = 1;"), order("google.protobuf.Timestamp a = 1;"), "Dur"),
]
REFUSED_BY_CONFLUENT = [
    (order(oneof("x", A)), order(oneof("x", A, B)), "'b' is written in the oneof 'x'"),
    (order(oneof("x", A) + B), order(oneof("x", A, B)), "'b' is written in the oneof 'x'"),
    (order("Two a = 1;"), order("One a = 1;"), "written as One, but read as Two"),
    (order("map<bool, Two> a = 1;"), order("map<bool, One> a = 1;"), "'a.value' is written as One"),
    (order(LIST), order(MAP), "written as a map"),
    (order("", "proto2"), order(f"required {A}", "proto2"), "written as required"),
    (order("repeated int32 a = 1;"), order("optional int32 a = 1;"), "read as repeated"),
    (order("optional bool a = 1;", "proto2"), order("required bool a = 1;", "proto2"), "optional"),
]


@pytest.mark.parametrize("form", [uploaded, registered])
def test_changes_that_readers_and_confluent_accept_are_allowed(form):
    assert [problem(form, *one) for one in ALLOWED] == [""] * len(ALLOWED)


@pytest.mark.parametrize(("reader", "writer", "expected"), MISREAD, ids=range(len(MISREAD)))
def test_a_change_that_loses_or_alters_values_is_refused(reader, writer, expected):
    assert expected in problem(uploaded, reader, writer)
    assert expected in problem(registered, reader, writer)


@pytest.mark.parametrize(
    ("reader", "writer", "expected"), REFUSED_BY_CONFLUENT, ids=range(len(REFUSED_BY_CONFLUENT))
)
def test_confluents_further_rules_apply_only_between_its_schemas(reader, writer, expected):
    assert expected in problem(registered, reader, writer)
    assert not problem(uploaded, reader, writer)
    assert not why_unreadable(parse(uploaded(reader)), parse(registered(writer)))


def test_an_enum_of_many_fields_is_compared_once():
    values = " ".join(f"V{n} = {n};" for n in range(1_000))
    fields = " ".join(f"E f{n} = {n};" for n in range(1, 101))
    one = parse(registered(order(f"enum E {{ {values} }} {fields}")))

    assert one.why_unreadable(one, Steps(1_000)) == ""


def test_a_message_may_have_the_name_of_a_visibility():
    assert parse(registered(order("message local {} local a = 1;", "2024")))
