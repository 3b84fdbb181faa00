"""The JSON that is derived from a declared record."""

import importlib
import json
import pkgutil
from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass
from typing import Annotated, NamedTuple

import pytest

import metadata
from magnetar.errors import InvalidFrame, NotSupported
from metadata.declarations import (
    AsArray,
    IfAbsent,
    Inline,
    Key,
    MayBeAbsent,
    NonEmpty,
    NotStored,
    Pairs,
    Sparse,
    UnknownFields,
    WrittenIf,
)
from metadata.records import RecordCodec


class Span(NamedTuple):
    name: NonEmpty[str]
    is_open: bool = False


@dataclass(frozen=True)
class Owner:
    epoch: int
    unknown_fields: UnknownFields = field(default_factory=dict)


@dataclass(frozen=True)
class Settings:
    limit: Sparse[int] = 10


@dataclass(frozen=True)
class Shelf:
    shelf_id: Annotated[int, Key("id")]
    unknown_fields: UnknownFields = field(default_factory=dict)
    settings: Inline[Settings] = field(default_factory=Settings)
    owner: Owner | None = None
    level: Annotated[int, IfAbsent(1)] = 5
    rack: MayBeAbsent[str] = ""
    labels: Sparse[Pairs[str]] = ()
    labelled_ms: Annotated[int, WrittenIf("labels")] = 0
    spans: Sparse[tuple[Annotated[Span, AsArray(is_open=True, sparse_last=True)], ...]] = ()
    version: NotStored[int] = 0


SHELF = RecordCodec("shelf", Shelf)


def stored(**fields) -> bytes:
    return json.dumps({"v": 1, "id": 7} | fields).encode()


def test_sparse_fields_are_left_out_at_their_defaults():
    assert SHELF.encode(Shelf(7, version=3)) == b'{"id":7,"level":5,"owner":null,"rack":"","v":1}'


def test_a_full_record_is_written_as_declared_and_read_back():
    spans = Span("a"), Span("b", is_open=True)
    shelf = Shelf(7, {}, Settings(0), Owner(2), labels=(("k", "é"),), spans=spans, version=3)

    value = SHELF.encode(shelf)

    assert value.decode() == (
        '{"id":7,"labelled_ms":0,"labels":{"k":"é"},"level":5,"limit":0,"owner":{"epoch":2},'
        '"rack":"","spans":[["a"],["b",true]],"v":1}'
    )
    assert SHELF.decode(value, version=3) == shelf


def test_an_older_record_gets_the_values_for_absent_fields():
    assert SHELF.decode(stored()) == Shelf(7, level=1)


def test_only_undeclared_fields_are_unknown_and_they_are_written_back():
    shelf = SHELF.decode(stored(limit=3, later=[1], owner={"epoch": 2, "zone": "z"}))

    written = json.loads(SHELF.encode(shelf))

    assert shelf.unknown_fields == {"later": [1]}
    assert (written["later"], written["owner"]) == ([1], {"epoch": 2, "zone": "z"})


def test_an_open_array_may_have_further_items():
    assert SHELF.decode(stored(spans=[["a", True, 9]])).spans == (Span("a", is_open=True),)


@pytest.mark.parametrize(
    ("fields", "path"),
    [
        ({"id": True}, "id"),
        ({"limit": "3"}, "limit"),
        ({"owner": {}}, "owner.epoch"),
        ({"owner": []}, "owner"),
        ({"labels": {"k": 1}}, "labels"),
        ({"spans": [[]]}, "spans"),
        ({"spans": [[""]]}, "spans"),
    ],
)
def test_the_error_names_a_malformed_field(fields, path):
    with pytest.raises(InvalidFrame, match=f"field '{path}' of the stored shelf"):
        SHELF.decode(stored(**fields))


def test_a_newer_format_is_refused():
    with pytest.raises(NotSupported):
        SHELF.decode(stored(v=2))


@pytest.mark.parametrize(
    "fields", [[("a", bytes)], [("a", Sparse[int])], [("a", int), ("b", Annotated[int, Key("a")])]]
)
def test_a_wrong_declaration_is_refused(fields):
    with pytest.raises(TypeError, match=r"no stored form|needs a default|have the key"):
        RecordCodec("wrong", make_dataclass("Wrong", fields)).from_fields({})


def test_all_declarations_of_the_package_are_valid():
    """A codec inspects its class only at its first use."""
    names = [module.name for module in pkgutil.iter_modules(metadata.__path__) if not module.ispkg]
    modules = [importlib.import_module(f"metadata.{name}") for name in names]
    codecs = [v for module in modules for v in vars(module).values() if isinstance(v, RecordCodec)]

    assert len(codecs) > 25
    for codec in codecs:
        with suppress(InvalidFrame):
            codec.from_fields({})
