"""Comparing JSON Schemas: what converters write, each keyword, and generated pairs."""

from datetime import datetime
from itertools import islice
from typing import Annotated, Literal

import pytest
from pydantic import BaseModel, ConfigDict, Field, create_model

from broker.schemas.definitions import COMPARISON_STEPS, parse, why_unreadable
from broker.schemas.language import Steps, TooComplex
from tests.broker.schemas.json_pairs import counterexamples, pair
from tests.broker.schemas.samples import info

NULL, TEXT, NUMBER, INTEGER = ({"type": one} for one in ("null", "string", "number", "integer"))
INT32, INT64 = ({**INTEGER, "connect.type": one} for one in ("int32", "int64"))
DRAFT_4 = {"$schema": "http://json-schema.org/draft-04/schema#"}
DRAFT_7 = {"$schema": "http://json-schema.org/draft-07/schema#"}
OVERLAP = "a second branch"


def parsed(schema):
    return parse(info(schema, "JSON_SCHEMA"))


def problem(reader, writer):
    return why_unreadable(parsed(reader), parsed(writer))


def one_of(*branches):
    return {"oneOf": branches}


def fields(*required, **properties):
    return {"type": "object", "properties": properties, "required": required}


def struct(**columns):
    """Return what Kafka Connect's converter writes with `object.additional.properties=false`."""
    numbered = {name: {**one, "connect.index": n} for n, (name, one) in enumerate(columns.items())}
    return {"type": "object", "additionalProperties": False, "properties": numbered}


def change_event(**columns):
    """Return Debezium's envelope."""
    row = one_of(NULL, {**struct(**columns), "title": "shop.orders.Value"})
    return {
        **struct(before=row, after=row, op=TEXT, ts_ms=one_of(NULL, INT64)),
        "title": "Envelope",
    }


def model(name="Order", extra=None, **annotations):
    return create_model(name, __config__=ConfigDict(extra=extra), **annotations)


def described(**annotations):
    return model(**annotations).model_json_schema()


def pets(lives, *more):
    cat = model("Cat", kind=(Literal["cat"], "cat"), lives=(lives, 9))
    union = cat | model("Dog", kind=(Literal["dog"], "dog"))
    for one in more:
        union |= model(one, kind=(Literal[one], one))
    return described(pet=Annotated[union, Field(discriminator="kind")])


def tree(weight):
    class Node(BaseModel):
        children: list[Node]
        parent: Node | None = None

    schema = Node.model_json_schema()
    schema["$defs"]["Node"]["properties"]["weight"] = weight
    return schema


def tuple_of(*items, rest=False):
    return {**DRAFT_7, "type": "array", "items": items, "additionalItems": rest}


def when(kind, then):
    return {"if": fields("kind", kind={"const": kind}), "then": then}


def extended(**properties):
    base = {"$defs": {"base": fields(id=TEXT)}, "$ref": "#/$defs/base"}
    return {**base, "properties": properties, "unevaluatedProperties": False}


def labels(value, pattern="^x-", **named):
    return {**struct(**named), "patternProperties": {pattern: value}}


WIDENINGS = {
    "column in an event": (
        change_event(id=INT32),
        change_event(id=INT32, email=one_of(NULL, TEXT)),
        "field 'after.email' is written, but the reader forbids it",
    ),
    "column before another": (struct(b=TEXT), struct(a=TEXT, b=TEXT), "field 'a' is written, but"),
    "nullable column": (struct(a=TEXT), struct(a=one_of(NULL, TEXT)), "'a' is written as null"),
    "column in a union": (
        one_of(struct(a=TEXT), struct(b=TEXT)),
        one_of(struct(a=TEXT, c=TEXT), struct(b=TEXT)),
        "is written, but",
    ),
    "union that overlaps": (one_of(INT32, INT64), one_of(INT32, INT64, TEXT), "written as string"),
    "optional": (described(a=int), described(a=int | None), "field 'a' is written as null"),
    "literal": (described(a=Literal["S"]), described(a=Literal["S", "M"]), 'may be "M"'),
    "format": (described(a=datetime), described(a=str), "format of 'date-time'"),
    "python tuple": (described(a=tuple[str, int]), described(a=tuple[str, float]), "field 'a.1'"),
    "map": (described(a=dict[str, int]), described(a=dict[str, float]), "field 'a.*'"),
    "tagged branch": (pets(int), pets(float), "field 'pet.lives' is written as number"),
    "new tagged branch": (pets(int), pets(int, "fox"), "field 'pet.kind' may be \"fox\""),
    "recursive": (tree(INTEGER), tree(NUMBER), "weight' is written as number"),
    "longer tuple": (tuple_of(TEXT), tuple_of(TEXT, NUMBER), "field '1' is written, but"),
    "open tuple": (tuple_of(TEXT, NUMBER, rest=True), tuple_of(TEXT, rest=True), "field '1'"),
    "allOf": ({"allOf": [fields(a=TEXT), fields("a")]}, {"allOf": [fields(a=TEXT)]}, "required"),
    "branch that overlaps": (one_of(NUMBER, INTEGER), NUMBER, OVERLAP),
    "not": ({"not": NUMBER}, {"not": INTEGER}, "`not` forbids"),
    "then": (when("a", fields(x=INTEGER)), when("a", fields(x=NUMBER)), "field 'x'"),
    "dependency": ({"dependencies": {"a": ["b", "c"]}}, {"dependencies": {"a": ["b"]}}, "'c' is"),
    "exclusive": ({"exclusiveMinimum": 0}, {"minimum": 0}, "exclusiveMinimum of 0"),
    "draft 4": ({**DRAFT_4, "maximum": 1, "exclusiveMaximum": True}, {"maximum": 1}, "exclusive"),
    "multipleOf": ({"multipleOf": 0.3}, {"multipleOf": 0.1}, "multipleOf"),
    "enum to pattern": ({"enum": ["ab"]}, {**TEXT, "pattern": "^a"}, "read as an enum"),
    "listed object": ({"const": {"a": 1}}, fields("a", a=INTEGER), "read as an enum"),
    "encoding": ({**TEXT, "contentEncoding": "base64"}, TEXT, "contentEncoding"),
    "pattern's value": (labels(INTEGER), labels(NUMBER), "field '*' is written as number"),
    "name in a pattern": (labels(TEXT, "^x", xa={"maxLength": 1}), labels(TEXT, "^x"), "'xa'"),
    "names": ({"propertyNames": {"maxLength": 1}}, {"propertyNames": {"maxLength": 2}}, "Names"),
    "contains": ({"contains": INTEGER}, {"contains": NUMBER}, "contains"),
    "unevaluated": (extended(a=TEXT), extended(a=TEXT, b=TEXT), "field 'b' is written, but"),
}


@pytest.mark.parametrize(("narrow", "wide", "reason"), WIDENINGS.values(), ids=WIDENINGS)
def test_the_wider_schema_reads_the_narrower_and_not_the_reverse(narrow, wide, reason):
    assert problem(wide, narrow) == ""
    assert reason in problem(narrow, wide)


def renamed(name, note):
    return {"$defs": {name: {**TEXT, "description": note}}, "not": {"$ref": f"#/$defs/{name}"}}


EQUIVALENTS = {
    "unknown keyword": (struct(id=INT32), struct(id=INT64)),
    "unknown format": ({**TEXT, "format": "sku"}, TEXT),
    "note in a branch": (one_of(NULL, {**TEXT, "description": "a"}), one_of(TEXT, NULL)),
    "note in a definition": (renamed("a", "old"), renamed("a", "new")),
    "name of a definition": (renamed("a", "old"), renamed("b", "old")),
    "list of types": ({"type": ["string", "null"]}, {"anyOf": [TEXT, NULL]}),
    "constants": ({"enum": [1, "a"]}, one_of({"const": 1.0}, {"const": "a"})),
    "whole bounds": ({**INTEGER, "exclusiveMinimum": 0}, {**INTEGER, "minimum": 1}),
    "drafts": (tuple_of(TEXT), {"type": "array", "prefixItems": [TEXT], "items": False}),
    "sibling of a reference": (
        {**DRAFT_7, "definitions": {"a": TEXT}, "$ref": "#/definitions/a", "maxLength": 1},
        TEXT,
    ),
    "undeclared property": (fields(a=TEXT), fields(a=TEXT, b=TEXT)),
    "required with a default": (fields(a=TEXT), fields("b", a=TEXT, b={**TEXT, "default": ""})),
}


@pytest.mark.parametrize(("one", "other"), EQUIVALENTS.values(), ids=EQUIVALENTS)
def test_two_spellings_read_each_other(one, other):
    assert (problem(one, other), problem(other, one)) == ("", "")


def nested(kind):
    """Return two types that refer to each other. `b` is first compared while `a` is assumed."""
    a, b = ({"$ref": f"#/$defs/{name}"} for name in "ab")
    types = {"a": fields(b=b, z=kind), "b": fields(a=a)}
    first = {"anyOf": [a, fields()]} if kind is TEXT else a
    return {"$defs": types, **fields(first=first, second=b)}


A, B = (fields(name, **{name: {**TEXT, "default": ""}}) for name in "ab")
REFUSALS = {
    "default in another branch": (one_of(A, B, fields()), one_of(A, B), OVERLAP),
    "default in a condition": ({"if": A, "else": False}, fields(x=TEXT), "the reader forbids it"),
    "keyword of a later draft": (
        {"contains": TEXT, "minContains": 2},
        {**DRAFT_7, "contains": TEXT, "minContains": 2},
        "contains",
    ),
    "failed assumption": (nested(TEXT), nested(NUMBER), "field 'second.a.z'"),
    "declared in a branch": (
        struct(a=TEXT),
        {**fields(a=TEXT), "anyOf": [fields(b=TEXT), fields()]},
        "field 'b' is written, but",
    ),
    "declared deep in a branch": (
        fields(a=struct(x=TEXT)),
        {**fields(a=fields(x=TEXT)), **when("k", fields(a=fields(y=TEXT)))},
        "field 'a.y' is written, but",
    ),
    "property with a keyword's name": (fields(title=TEXT), fields(title=NUMBER), "field 'title'"),
    "infinite step": ({"multipleOf": 2}, {"multipleOf": float("inf")}, "multipleOf of '2'"),
    "true is not 1": ({"enum": [1]}, {"enum": [True]}, "may be true"),
    "endless reference": ({"anyOf": [{"$ref": "#"}, TEXT]}, NUMBER, "the value"),
    "lookahead": (labels(TEXT, "^(?!a)"), struct(a=TEXT), "field 'a' is written, but"),
    "slow pattern": ({"pattern": "^(a+)+$"}, {"const": "a" * 99 + "b"}, "'pattern'"),
}


@pytest.mark.parametrize(("reader", "writer", "reason"), REFUSALS.values(), ids=REFUSALS)
def test_a_reader_that_may_refuse_a_value_is_incompatible(reader, writer, reason):
    assert reason in problem(reader, writer)


def test_a_malformed_definition_that_the_draft_does_not_validate_may_only_stay():
    def version(definition, **more):
        types = {"a": {**definition, "required": True}, "b": more.get("b", TEXT)}
        return {**DRAFT_7, "$defs": types, **fields(a={"$ref": "#/$defs/a"}, **more)}

    referring = {"items": {"$ref": "#/$defs/b"}}

    assert problem(version(TEXT, c=TEXT), version(TEXT)) == ""
    assert "field 'a' changes '#/$defs/a'" in problem(version(NUMBER), version(TEXT))
    assert "field 'a' changes" in problem(version(referring, b=NUMBER), version(referring))


LONG = [[1] * 1_000] * 8


@pytest.mark.parametrize(
    "costly",
    [
        {"const": LONG},
        {"enum": [LONG]},
        {"enum": [10**4_000], "allOf": [{"multipleOf": 2**n} for n in range(40)]},
    ],
    ids=["const", "enum", "multipleOf"],
)
def test_long_values_count_as_many_steps(costly):
    reader, writer = parsed({"maximum": 0}), parsed(costly)

    with pytest.raises(TooComplex):
        reader.why_unreadable(writer, Steps(600))


def doubling(kind):
    types = {"0": kind}
    for level in range(1, 30):
        below = {"$ref": f"#/$defs/{level - 1}"}
        types[str(level)] = one_of(NULL, fields(left=below, right=below))
    return {"$defs": types, "$ref": "#/$defs/29"}


def events(kind):
    return one_of(*(fields("kind", kind={"const": n}, value=kind) for n in range(100)))


def conditions(kind):
    cases = [when(n, fields(**{f"x{n}": kind})) for n in range(30)]
    return {**fields("kind", kind=INTEGER, value=kind), "allOf": cases}


def choices(kind):
    either = [{"anyOf": [fields(f"a{n}"), fields(f"b{n}")]} for n in range(30)]
    return {**fields(value=fields(x=kind)), "allOf": either}


def table(kind):
    return change_event(**{f"column{n}": one_of(NULL, {**kind, "maximum": n}) for n in range(150)})


@pytest.mark.extended
@pytest.mark.parametrize("build", [doubling, events, conditions, choices, table])
def test_a_large_schema_needs_at_most_half_of_the_steps(build):
    narrow, wide = parsed(build(INTEGER)), parsed(build(NUMBER))

    assert wide.why_unreadable(narrow, Steps(COMPARISON_STEPS // 2)) == ""
    assert "written as number" in narrow.why_unreadable(wide, Steps(COMPARISON_STEPS // 2))


UNPROVED = {
    **dict.fromkeys([60, 61, 172, 205, 286, 291, 307, 347, 388], "the writer contradicts itself"),
    155: "an array in an enum is compared with the items of another branch",
}
"""The seeds with a refusal that no value justifies, and why."""


@pytest.mark.extended
def test_the_verdicts_on_generated_pairs_agree_with_a_validator():
    accepted, misread, unproved = 0, {}, set()
    for seed in range(400):
        old, new = pair(seed)
        versions = [(one, parsed(one)) for one in (old, new)]
        for (reader, reads), (writer, writes) in (versions, versions[::-1]):
            is_accepted = not why_unreadable(reads, writes)
            values = counterexamples(reader, writer, 150 if is_accepted else 3_000)
            found = list(islice(values, 1))
            accepted += is_accepted
            if is_accepted and found:
                misread[seed] = found
            elif not is_accepted and not found:
                unproved.add(seed)

    assert misread == {}
    assert unproved == UNPROVED.keys()
    assert 250 < accepted < 550
