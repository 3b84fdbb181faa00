"""Avro definitions for tests."""

import json

from magnetar.schema_info import SchemaInfo


def record(name="Order", /, **fields):
    """A field is given as its type, or as (type, default)."""
    described = [
        {"name": key, **dict(zip(("type", "default"), one if type(one) is tuple else [one]))}  # noqa: B905
        for key, one in fields.items()
    ]
    return {"type": "record", "name": name, "fields": described}


def info(definition, kind="AVRO"):
    return SchemaInfo(kind, json.dumps(definition))


V0 = record(id="long")
V1 = record(note=("string", ""), id="long")
