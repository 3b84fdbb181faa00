"""The SDK's dataclasses are encoded and described as REST's own models are."""

from dataclasses import dataclass

import pytest

from broker.protocols.http.rest.results import SchemaGenerator, adapter_for, validated
from magnetar.admin.values import Refusal


@dataclass(frozen=True, slots=True)
class Row:
    """A row.

    Attributes:
        size_bytes: The size.
        per_second: How fast
            `size_bytes` grows.
    """

    size_bytes: int
    per_second: float = 0.0


@dataclass(frozen=True, slots=True)
class Table:
    all_rows: tuple[Row, ...]


ROW = Row(size_bytes=True, per_second=2)
ROWS = b'[{"sizeBytes":1,"perSecond":2.0}]'


@pytest.mark.parametrize(
    ("kind", "result", "expected"),
    [(Table, Table(all_rows=[ROW]), b'{"allRows":%b}' % ROWS), (list[Row], (ROW,), ROWS)],
)
def test_a_result_is_encoded_by_its_declared_types(
    kind: type, result: object, expected: bytes
) -> None:
    adapter = adapter_for(kind)

    assert adapter.dump_json(validated(adapter, result), by_alias=True) == expected


def test_a_schema_requires_every_field_and_describes_it() -> None:
    schema = adapter_for(Row).json_schema(schema_generator=SchemaGenerator)

    assert schema["description"] == "A row."
    assert schema["required"] == ["sizeBytes", "perSecond"]
    assert schema["properties"]["perSecond"]["description"] == "How fast `sizeBytes` grows."
    assert "default" not in schema["properties"]["perSecond"]


def test_a_schema_keeps_its_released_name_and_optional_fields() -> None:
    schemas = adapter_for(list[Refusal]).json_schema(schema_generator=SchemaGenerator)["$defs"]

    assert set(schemas) == {"Question", "RefusedClient"}
    assert schemas["RefusedClient"]["title"] == "RefusedClient"
    assert schemas["Question"]["required"] == ["action", "name"]
