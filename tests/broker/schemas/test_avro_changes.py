"""Which changes of an Avro schema the registry allows, compared with what fastavro reads."""

import json
from collections import Counter

import avro.schema
import fastavro
import pytest

from broker.schemas.confluent.conversion import Submitted, identified, of_native
from broker.schemas.definitions import normalized, parse, why_unreadable
from broker.schemas.language import Steps, TooComplex
from magnetar.errors import InvalidArgument
from magnetar.schema_info import SchemaInfo
from tests.broker.schemas.avro_pairs import decimal, is_read_correctly, logical, pair
from tests.broker.schemas.samples import info, record

MILLIS, MICROS = (logical("long", f"timestamp-{unit}") for unit in ("millis", "micros"))
STATE = {"type": "enum", "name": "State", "symbols": ["NEW"]}
OLD = record("Purchase", id="int")
NEW = {**record(id="int"), "aliases": ["Purchase"]}
ALIASED = {**record(), "fields": [{"name": "a", "type": "int", "aliases": ["b"]}]}


def problem(reader, writer, kind="AVRO"):
    return why_unreadable(parse(info(reader, kind)), parse(info(writer, kind)))


def within(namespace, named):
    return {**named, "namespace": namespace}


def test_generated_changes_are_refused_exactly_if_a_reader_fails_or_misreads():
    verdicts = Counter[bool]()
    for seed in range(250):
        old, new = pair(seed)
        for reader, writer in ((new, old), (old, new)):
            is_allowed = not problem(reader, writer)
            assert is_allowed == is_read_correctly(reader, writer), (seed, reader, writer)
            verdicts[is_allowed] += 1

    assert min(verdicts[True], verdicts[False]) > 150


CHANGES = [
    (within("shop", NEW), within("shop", OLD), ""),
    ({**NEW, "name": "shop.Order"}, within("shop", OLD), ""),
    (within("shop", NEW), OLD, ""),
    (within("shop", NEW), within("bank", OLD), "record Purchase, but read as record Order"),
    (within("shop", {**NEW, "fields": record(id="null")["fields"]}), within("shop", OLD), "'id'"),
    ({**OLD, "type": "error"}, OLD, ""),
    (ALIASED, record(b="int"), ""),
    (ALIASED, record(a="int", b="int"), "has 'a' and 'b', which are read as 'a'"),
    (record(a=decimal(10, 4)), record(a=decimal(10, 2)), "'a' is written as decimal with scale 2"),
    (decimal(8, 2), decimal(10, 2), ""),
    (decimal(10, 0), logical("bytes", "decimal", precision=10), ""),
    (decimal(1, 4), decimal(10, 2), ""),  # readers ignore an invalid logical type
    (logical("bytes", "big-decimal"), decimal(10, 2), "read as big-decimal"),
    (decimal(10, 2), "string", "written as string, but read as decimal"),
    (MILLIS, "long", ""),
    (MILLIS, logical("int", "timestamp-micros"), ""),
    (["null", "double", MICROS], ["null", MILLIS], "timestamp-millis, but read as timestamp-mic"),
    ([MILLIS, "double"], logical("int", "date"), "written as date"),
    (
        [within("b", OLD), within("a", record("Purchase", id="string"))],
        within("a", OLD),
        "field 'id' is written as int",
    ),
]


@pytest.mark.parametrize(("reader", "writer", "expected"), CHANGES)
def test_a_change_is_judged_by_its_meaning(reader, writer, expected):
    found = problem(reader, writer)

    assert expected in found if expected else not found


@pytest.mark.parametrize(
    ("reader", "writer", "is_allowed"),
    [
        (MILLIS, MICROS, True),
        (decimal(10, 4), decimal(10, 2), True),
        (MILLIS, logical("long", "timestamp-nanos"), False),
        (MILLIS, logical("long", "time-micros"), False),
        ("string", decimal(10, 2), False),
    ],
)
def test_a_reader_that_converts_may_have_another_unit_but_no_other_meaning(
    reader, writer, is_allowed
):
    found = why_unreadable(parse(info(reader)).converting(), parse(info(writer)))

    assert (not found) == is_allowed


def test_the_fields_of_a_wide_writer_count_as_steps():
    reader = parse(info([record(f"R{n}") for n in range(100)]))
    writer = parse(info(record(**{f"f{n}": "int" for n in range(1_000)})))

    with pytest.raises(TooComplex):
        reader.why_unreadable(writer, Steps(1_000))


def test_logical_types_do_not_matter_in_json():
    assert not problem(decimal(10, 4), decimal(10, 2), "JSON")


@pytest.mark.parametrize(
    "given",
    [
        record(a=STATE, b=["null", {"type": "State"}]),
        record(a="State", b=["null", STATE]),
        record(a=STATE, b=["null", STATE]),
    ],
    ids=["in-an-object", "defined-late", "defined-twice"],
)
def test_a_spelling_of_java_is_stored_so_that_other_libraries_parse_it(given):
    given, usual = within("shop", given), within("shop", record(a=STATE, b=["null", "State"]))

    stored = normalized(info(given))
    registered = identified(Submitted("AVRO", json.dumps(given)), {})

    assert registered.text == registered.schema.definition == stored.definition
    assert avro.schema.parse(stored.definition) == avro.schema.parse(json.dumps(usual))
    assert fastavro.parse_schema(json.loads(stored.definition))
    assert registered.key == identified(Submitted("AVRO", json.dumps(usual)), {}).key
    assert of_native(stored) == registered


def test_a_usual_spelling_is_stored_as_it_is():
    text = json.dumps(record(a=STATE, b="State", c={"type": "int"}, d=["null", "Order"]), indent=3)

    assert normalized(SchemaInfo("AVRO", text)).definition == text


@pytest.mark.parametrize(
    "given",
    [record(a=STATE, b={**STATE, "symbols": ["OLD"]}), record(a={"type": "State"})],
    ids=["two-meanings", "undefined"],
)
def test_a_name_needs_one_meaning(given):
    with pytest.raises(InvalidArgument, match="State"):
        parse(normalized(info(given)))
