"""Converts between a schema and the text that people write: .proto, .avsc and JSON Schema files."""

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final

from broker.schemas.confluent import protobuf_files
from broker.schemas.confluent.proto_printer import proto_text
from broker.schemas.definitions import MAX_SCHEMA_BYTES, PRIMITIVE_TYPES, invalid, normalized
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument
from magnetar.schema_info import PROTO_TEXT, SchemaInfo

_PROTOBUF: Final = "PROTOBUF_NATIVE"
_COMMENT: Final = re.compile(r'("(?:[^"\\\n]|\\.)*+"?)|//[^\r\n]*+|/\*.*?(?:\*/|\Z)', re.DOTALL)
_JSON_SCHEMA_KEYS: Final = frozenset(
    {"$schema", "$id", "$ref", "$defs", "definitions", "properties", "oneOf", "anyOf", "allOf"}
)
_AVRO_TYPES: Final = ("record", "enum", "fixed", "map", "error")
_PROTO_STARTS: Final = re.compile(r"(syntax|edition|package|import|option|message|enum)\b")


@dataclass(frozen=True, slots=True)
class SchemaFile:
    """A schema as an administrator uploads it. Its type may be empty."""

    schema: SchemaInfo
    message: str = ""
    """The message type of a .proto file that the topic's payloads have."""
    imports: Mapping[str, str] = field(default_factory=dict)
    """The text of the files that a .proto file imports, directly or not."""


def schema_in(file: SchemaFile, latest: SchemaInfo | None) -> SchemaInfo:
    """Return the schema that a file defines, for a topic whose latest schema is given.

    A definition in the registry's own form stays as it is. Raises InvalidArgument.
    """
    schema = replace(file.schema, type=file.schema.type.upper())
    if schema.type in PRIMITIVE_TYPES:
        return schema
    normalized(replace(schema, type=schema.type or "AVRO"))
    text = schema.definition.removeprefix("\ufeff")
    bare = _without_comments(text)
    if not bare.strip():
        raise InvalidArgument(
            "the schema is empty; give a .proto, .avsc or JSON Schema file, or a primitive type"
        )
    if _PROTO_STARTS.match(bare.lstrip()):
        if schema.type not in ("", "PROTOBUF", _PROTOBUF):
            raise InvalidArgument(f"the schema is a .proto file, not {schema.type}; use PROTOBUF")
        return _of_proto(replace(file, schema=replace(schema, definition=text)), latest)
    document = _document(schema.type, bare)
    if (inner := _wrapped(document, schema)) is not None:
        return schema_in(replace(file, schema=inner), latest)
    if file.message:
        raise InvalidArgument("only a .proto file has a message to choose; name none")
    return replace(schema, type=_type_of(document, schema.type), definition=bare)


def _without_comments(text: str) -> str:
    """Replace comments, which Avro's Java parser accepts, by spaces. Lines keep their numbers."""
    return _COMMENT.sub(lambda found: found[1] or re.sub(r"[^\r\n]", " ", found[0]), text)


def _document(kind: str, text: str) -> Any:
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        if text.lstrip()[0] in '{["':
            raise invalid(SchemaInfo(kind or "JSON"), error) from None
    raise InvalidArgument(
        f"invalid {kind + ' ' if kind else ''}schema definition: it starts with"
        f" {quoted(text.split()[0])}, so it is neither JSON nor a .proto file; convert Avro IDL or"
        " YAML to JSON first"
    )


def _wrapped(document: Any, outer: SchemaInfo) -> SchemaInfo | None:
    """Return the schema in a file for `pulsar-admin`, or in a response of Confluent's API."""
    if not isinstance(document, dict) or not isinstance(text := document.get("schema"), str):
        return None
    kind, properties = (
        document.get("schemaType", document.get("type", "")),
        document.get("properties"),
    )
    if not isinstance(kind, str) or not (kind.isupper() or not kind):
        return None
    own = {str(k): str(v) for k, v in properties.items()} if isinstance(properties, dict) else {}
    return SchemaInfo(kind or outer.type, text, own | dict(outer.properties))


def _type_of(document: Any, given: str) -> str:
    """Return the given type, unless it is empty, or is JSON for a JSON Schema."""
    keys = document if isinstance(document, dict) else {}
    is_json_schema = keys.get("type") not in _AVRO_TYPES and (
        keys.get("type") == "object" or not _JSON_SCHEMA_KEYS.isdisjoint(keys)
    )
    if is_json_schema and given in ("", "JSON"):
        return "JSON_SCHEMA"
    if is_json_schema and given == "AVRO" and keys.get("type") == "object":
        raise InvalidArgument(
            "invalid AVRO schema definition: it is a JSON Schema; use JSON_SCHEMA"
        )
    return given or (_PROTOBUF if "fileDescriptorSet" in keys else "AVRO")


def _of_proto(file: SchemaFile, latest: SchemaInfo | None) -> SchemaInfo:
    if (size := sum(map(len, file.imports.values()))) > MAX_SCHEMA_BYTES:
        raise InvalidArgument(
            f"the imported files are too large: {size:,} characters, the limit is"
            f" {MAX_SCHEMA_BYTES:,}"
        )
    text = file.schema.definition.replace("\r\n", "\n").replace("\r", "\n")
    schema = SchemaInfo(_PROTOBUF, "", {**file.schema.properties, PROTO_TEXT: text})
    try:
        document = json.loads(protobuf_files.joined(text, file.imports))
        names = protobuf_files.message_names(json.dumps(document))
    except Exception as error:  # the library raises many kinds for malformed input
        raise invalid(schema, error) from None
    if not names:
        raise InvalidArgument("the .proto file has no message; upload the file that defines it")
    chosen = [one for one in names if f".{one}".endswith(f".{file.message}")]
    if file.message and len(chosen) != 1 and file.message not in names:
        raise InvalidArgument(
            f"{quoted(file.message)} does not name one message of the .proto file; use one of"
            f" {', '.join(names[:10])}"
        )
    preferred = (file.message, *chosen, root_message(latest) if latest else "", names[0])
    document["rootMessageTypeName"] = next(one for one in preferred if one in names)
    return replace(schema, definition=json.dumps(document))


def root_message(schema: SchemaInfo) -> str:
    """Return the message type of a valid Protobuf schema's payloads, or else ""."""
    return json.loads(schema.definition)["rootMessageTypeName"] if schema.type == _PROTOBUF else ""


def text_of(schema: SchemaInfo) -> str:
    """Return a valid schema as a .proto file or as indented JSON, or else the name of its type."""
    if schema.type == _PROTOBUF:
        with suppress(ValueError):  # it has a group
            uploaded = schema.properties.get(PROTO_TEXT)
            return uploaded or proto_text(protobuf_files.files_of(schema.definition)[0])
    if not schema.definition:
        return schema.type
    return json.dumps(json.loads(schema.definition), indent=2, ensure_ascii=False)
