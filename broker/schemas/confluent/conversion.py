"""Converts between Confluent's form of a schema, which has references, and that of a history."""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from hashlib import blake2b
from typing import Final

from broker.schemas.confluent import avro_names, json_references, protobuf_files
from broker.schemas.definitions import invalid, normalized
from broker.schemas.language import parse_json
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument
from magnetar.schema_info import SchemaInfo
from metadata.schema_ids import IdentifiedSchema
from metadata.schemas import Reference

TYPES: Final = {"AVRO": "AVRO", "JSON": "JSON_SCHEMA", "PROTOBUF": "PROTOBUF_NATIVE"}
"""The type in a history for each of Confluent's."""
CONFLUENT_TYPES: Final = {own: theirs for theirs, own in TYPES.items()}
MAX_REFERENCES: Final = 100


@dataclass(frozen=True, slots=True)
class Submitted:
    """A schema as a client has sent it, with Confluent's name for its type."""

    type: str
    text: str
    references: tuple[Reference, ...] = ()

    def check(self) -> None:
        """Check the type and the sizes. Raises InvalidArgument."""
        if self.type not in TYPES:
            raise InvalidArgument(
                f"unknown schemaType {quoted(self.type)}; use one of {', '.join(TYPES)}"
            )
        if not self.text.strip():
            raise InvalidArgument("the schema is empty; send its text in the field schema")
        if len(self.references) > MAX_REFERENCES:
            raise InvalidArgument(
                f"the schema has {len(self.references):,} references; use at most {MAX_REFERENCES}"
            )
        names = {one.name: one.subject for one in self.references}
        normalized(SchemaInfo(TYPES[self.type], self.text, names))


def identified(given: Submitted, referenced: Mapping[str, str]) -> IdentifiedSchema:
    """Join a schema with the definitions of its references. Raises InvalidArgument."""
    if given.type == "AVRO" and not given.references:
        given = replace(given, text=avro_names.portable(given.text))
    schema = SchemaInfo(TYPES[given.type], given.text)
    try:
        definition, content = _resolved(given, referenced)
    except KeyError as error:
        raise invalid(schema, ValueError(f"{error} is missing")) from None
    except Exception as error:  # nothing has validated the structure yet
        raise invalid(schema, error) from None
    key = _key(given.type, content, given.references)
    schema = normalized(SchemaInfo(schema.type, definition))
    return IdentifiedSchema(key, schema, given.text, given.references)


def _resolved(given: Submitted, referenced: Mapping[str, str]) -> tuple[str, str]:
    if given.type == "PROTOBUF":
        return protobuf_files.resolved(given.text, referenced)
    document = parse_json(given.text)
    others = {name: json.loads(one) for name, one in referenced.items()}
    if given.type == "AVRO":
        whole = avro_names.resolved(document, others.values())
        is_unchanged = not others
    else:
        whole = json_references.resolved(document, others)
        is_unchanged = whole == document
    return given.text if is_unchanged else json.dumps(whole), json.dumps(whole, sort_keys=True)


def _key(kind: str, content: str, references: Sequence[Reference]) -> str:
    text = json.dumps([kind, content, sorted(references)])
    return blake2b(text.encode(), digest_size=16).hexdigest()


def of_native(schema: SchemaInfo) -> IdentifiedSchema | None:
    """Convert a version from the SDK or a Pulsar client. Return None if it has no such form."""
    if (kind := CONFLUENT_TYPES.get(schema.type)) is None:
        return None
    text = schema.definition
    if kind == "PROTOBUF":
        text = protobuf_files.serialized(protobuf_files.files_of(text)[0])
    with suppress(InvalidArgument):  # it imports a file, for which there is no subject
        return identified(Submitted(kind, text), {})
    return None


def text_of(one: IdentifiedSchema, wanted_format: str) -> str:
    if one.schema.type == "PROTOBUF_NATIVE":
        return protobuf_files.shown(one.text, one.schema.definition, wanted_format == "serialized")
    return one.schema.definition if wanted_format == "resolved" else one.text
