"""A schema delivers a value as it was sent, or refuses it."""

from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from math import inf, nan
from typing import Annotated, Any

import pytest
from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    PlainSerializer,
    Secret,
    SecretBytes,
    SecretStr,
    SerializeAsAny,
)

from magnetar.errors import InvalidArgument
from magnetar.schema import AvroSchema, JsonSchema, encoded, schema_for_instances


class Login(BaseModel):
    password: SecretStr


class Revealed(BaseModel):
    password: Annotated[SecretStr, PlainSerializer(SecretStr.get_secret_value, when_used="json")]


class Excluded(BaseModel):
    password: SecretStr = Field(SecretStr("x"), exclude=True)
    parent: Any = Field(None, exclude=True)


class Salary(Secret[int]):
    def _display(self) -> str:
        return "hidden"


class Reading(BaseModel):
    model_config = ConfigDict(ser_json_inf_nan="strings")
    celsius: float


class Open(BaseModel):
    model_config = ConfigDict(extra="allow")


class Pet(BaseModel):
    name: str


class Dog(Pet):
    breed: str


class Stray(Pet):
    def bark(self) -> None: ...


@dataclass
class Order:
    number: int


@dataclass
class Rush(Order):
    hours: int


ORDER = {"type": "record", "name": "Order", "fields": [{"name": "number", "type": "long"}]}
NOON = datetime(2026, 1, 2, 12, tzinfo=UTC)


def avro(kind: object, logical_type: str = "") -> AvroSchema:
    kind = {"type": kind, "logicalType": logical_type} if logical_type else kind
    return AvroSchema(None, {"type": "map", "values": kind})


@pytest.mark.parametrize(
    ("schema", "value", "problem"),
    [
        (JsonSchema(Login), Login(password="x"), "value['password'] is a secret"),
        (JsonSchema(dict[int, list[SecretBytes]]), {1: [SecretBytes(b"x")]}, "[1][0] is a secret"),
        (JsonSchema(Salary), Salary(5), "would arrive as hidden"),
        (JsonSchema(set[SecretStr]), {SecretStr("x")}, "an item of value is a secret"),
        (JsonSchema(Open), Open(token=SecretStr("x")), "['token'] is a secret"),
        (schema_for_instances(list), [Login(password="x")], "is a secret"),
        (JsonSchema(list[float | None]), [None, nan], "value[1] is nan"),
        (JsonSchema(set[float]), {1.0, -inf}, "is -inf"),
        (JsonSchema(dict[str, Any]), {"a": (inf,)}, "value['a'][0] is inf"),
        (JsonSchema(Pet), Dog(name="a", breed="b"), "without 'breed'"),
        (JsonSchema(list[Order]), [Order(1), Rush(2, 3)], "value[1] would arrive without 'hours'"),
        (JsonSchema(tuple[Order, Rush]), (Rush(1, 1), Rush(2, 3)), "value[0] would arrive without"),
        (AvroSchema(Order, ORDER), Rush(1, 2), "without 'hours'"),
        (JsonSchema(dict), {"a": [{200: 1}]}, "the key 200 of value['a'][0]"),
        (JsonSchema(), {"1": "a", 1: "b"}, "the key 1 "),
        (schema_for_instances(dict), {None: 1}, "the key None"),
        (avro("float"), {"a": 1e300}, "would arrive as inf"),
        (avro("float"), {"a": 1e-300}, "would arrive as 0.0"),
        (avro("int", "date"), {"a": NOON}, "would arrive as 2026-01-02,"),
        (avro("long", "local-timestamp-micros"), {"a": NOON}, "not 2026-01-02 12:00:00+00:00"),
        (avro("int", "time-millis"), {"a": NOON.timetz()}, "not 12:00:00+00:00"),
    ],
)
def test_a_value_that_would_arrive_changed_is_refused(schema, value, problem):
    with pytest.raises(InvalidArgument) as raised:
        encoded(schema, value)

    assert problem in str(raised.value)


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        (JsonSchema(Revealed), Revealed(password="x")),
        (JsonSchema(Login), Login(password="")),
        (JsonSchema(Excluded), Excluded()),
        (JsonSchema(Reading), Reading(celsius=inf)),
        (JsonSchema(list[Dog | Pet]), [Dog(name="a", breed="b"), Pet(name="c")]),
        (JsonSchema(dict[int, Rush | Order]), {1: Rush(1, 2)}),
        (JsonSchema(dict), {"200": "**********", "null": None}),
        (avro("float"), {"a": 0.5, "b": inf, "c": 0}),
        (avro("int", "date"), {"a": date(2026, 1, 2)}),
        (avro("int", "time-millis"), {"a": time(12)}),
    ],
)
def test_a_similar_value_arrives(schema, value):
    assert schema.decode(encoded(schema, value)) == value


def test_a_subclass_is_sent_if_no_field_is_lost():
    dog = Dog(name="a", breed="b")

    assert encoded(JsonSchema(Pet), Stray(name="a")) == b'{"name":"a"}'
    assert encoded(JsonSchema(SerializeAsAny[Pet]), dog) == b'{"name":"a","breed":"b"}'


def test_an_excluded_field_may_refer_to_its_own_record():
    record = Excluded(password="")
    record.password, record.parent = None, record

    assert encoded(JsonSchema(Excluded), record) == b"{}"


def test_avro_rounds_to_the_declared_precision():
    schema = avro("float")

    assert schema.decode(encoded(schema, {"a": 0.1})) == {"a": pytest.approx(0.1)}
