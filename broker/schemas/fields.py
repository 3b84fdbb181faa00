"""Lists the fields of a valid schema of any type, each with its path and a description."""

import json
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from google.protobuf.descriptor_pb2 import FieldDescriptorProto

from broker.schemas.confluent import protobuf_files
from broker.schemas.confluent.proto_parser import SCALARS
from magnetar.abridge import abridged
from magnetar.schema_info import SchemaInfo

WHOLE: Final = "(the value)"
"""The path of what is no field of a record."""
MAX_PATH_CHARACTERS: Final = 300
_SCALAR_NAMES: Final = {number: name for name, number in SCALARS.items()}
_LABELS: Final = {
    FieldDescriptorProto.LABEL_REPEATED: "repeated ",
    FieldDescriptorProto.LABEL_REQUIRED: "required ",
}
_ANNOTATIONS: Final = frozenset({"title", "description", "examples", "$comment", "$schema", "$id"})
_BRANCHES: Final = ("anyOf", "oneOf", "allOf")

_Fields = Iterator[tuple[str, str]]


def fields_of(schema: SchemaInfo) -> dict[str, str]:
    """Return each field's type, default and constraints. A named type is expanded only once."""
    if not schema.definition:
        return {WHOLE: schema.type}
    if schema.type == "PROTOBUF_NATIVE":
        return dict(_of_protobuf(schema.definition))
    document = json.loads(schema.definition)
    if schema.type == "JSON_SCHEMA":
        return dict(_of_json_schema(document, "", is_required=False))
    if schema.type != "KEY_VALUE":
        return {WHOLE: _avro_type(document), **dict(_inside_avro(document, ""))}
    found: dict[str, str] = {}
    for part in ("key", "value"):
        kind = schema.properties.get(f"{part}.schema.type", "BYTES").upper()
        has_definition = isinstance(document[part], dict | list)
        inner = fields_of(SchemaInfo(kind, json.dumps(document[part]) if has_definition else ""))
        found |= {part if x == WHOLE else f"{part}.{x}": one for x, one in inner.items()}
    return found


def _below(path: str, name: object) -> str:
    return abridged(f"{path}.{name}" if path else str(name), MAX_PATH_CHARACTERS)


def _json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, sort_keys=True)


def _avro_type(one: Any) -> str:
    if isinstance(one, list):
        return " or ".join(map(_avro_type, one))
    if not isinstance(one, dict):
        return str(one)
    match one.get("type"):
        case "array":
            return f"array of {_avro_type(one.get('items'))}"
        case "map":
            return f"map of {_avro_type(one.get('values'))}"
        case "enum":
            return f"enum {one.get('name')} ({', '.join(map(str, one.get('symbols', ())))})"
        case "record" | "error":
            return f"record {one.get('name')}"
    details = [f"{key} {one[key]}" for key in ("size", "precision", "scale") if key in one]
    details = [str(one["logicalType"]), *details] if "logicalType" in one else details
    return _avro_type(one.get("type")) + (f" ({', '.join(details)})" if details else "")


def _inside_avro(one: Any, path: str) -> _Fields:
    if isinstance(one, list):
        is_ambiguous = sum(isinstance(x, dict) and "fields" in x for x in one) > 1
        for branch in one:
            is_named = is_ambiguous and isinstance(branch, dict) and "name" in branch
            yield from _inside_avro(branch, _below(path, branch["name"]) if is_named else path)
    elif isinstance(one, dict) and one.get("type") in ("record", "error"):
        for field in one["fields"]:
            default = f", default {_json(field['default'])}" if "default" in field else ""
            yield (at := _below(path, field["name"])), _avro_type(field["type"]) + default
            yield from _inside_avro(field["type"], at)
    elif isinstance(one, dict) and one.get("type") in ("array", "map"):
        yield from _inside_avro(one.get("items", one.get("values")), f"{path}[]")


def _of_json_schema(one: Any, path: str, *, is_required: bool) -> _Fields:
    if not isinstance(one, dict):
        yield path or WHOLE, ("any" if one is True else _json(one)) + ", required" * is_required
        return
    kind, required = one.get("type", "any"), one.get("required")
    words = [" or ".join(map(str, kind)) if isinstance(kind, list) else str(kind)]
    words += ["required"] * is_required
    inside: list[_Fields] = []
    for key, value in sorted(one.items()):
        if key in ("properties", "$defs", "definitions") and isinstance(value, dict):
            at = path if key == "properties" else _below(path, key)
            needed = {*map(str, required)} if at == path and isinstance(required, list) else set()
            inside += (
                _of_json_schema(x, _below(at, name), is_required=name in needed)
                for name, x in value.items()
            )
        elif key == "items" and isinstance(value, dict):
            inside.append(_of_json_schema(value, f"{path}[]", is_required=False))
        elif key in _BRANCHES and isinstance(value, list):
            inside += (
                _of_json_schema(x, _below(path, f"{key}[{number}]"), is_required=False)
                for number, x in enumerate(value)
            )
        elif key not in _ANNOTATIONS and key not in ("type", "required"):
            words.append(f"{key} {_json(value)}")
    yield path or WHOLE, ", ".join(words)
    for each in inside:
        yield from each


def _of_protobuf(definition: str) -> _Fields:
    root, imported = protobuf_files.files_of(definition)
    yield WHOLE, json.loads(definition)["rootMessageTypeName"] or "any message of the file"
    for file in (
        root,
        *(x for name, x in imported.items() if not protobuf_files.is_built_in(name)),
    ):
        scopes: list[tuple[str, Any]] = [
            (file.package, file),
            *protobuf_files.scopes(file.package, file.message_type),
        ]
        for name, scope in scopes:
            for enum in scope.enum_type:
                at = _below(name, enum.name)
                yield from ((_below(at, x.name), f"enum value {x.number}") for x in enum.value)
        for name, message in islice(scopes, 1, None):
            yield from ((_below(name, x.name), _proto_field(message, x)) for x in message.field)


def _proto_field(message: Any, field: FieldDescriptorProto) -> str:
    label = "optional " if field.proto3_optional else _LABELS.get(field.label, "")
    text = f"{label}{field.type_name.lstrip('.') or _SCALAR_NAMES[field.type]} = {field.number}"
    if field.HasField("oneof_index") and not field.proto3_optional:
        text += f", in oneof {message.oneof_decl[field.oneof_index].name}"
    return text + f", default {field.default_value}" * field.HasField("default_value")
