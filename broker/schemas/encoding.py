"""Converts text that a person has typed to a payload of a topic's latest schema."""

import json
from typing import Final, NamedTuple

from broker.schemas.definitions import parse
from broker.schemas.language import Steps, TooComplex
from magnetar.confluent_prefix import id_prefix
from magnetar.errors import InvalidArgument
from magnetar.schema_info import BINARY_TYPES, SchemaInfo
from metadata.schemas import SchemaHistory

ENCODING_STEPS: Final = 20_000
"""The maximum number of values in a payload."""
_TEXT_TYPES: Final = ("STRING", "BYTES", "NONE")
_JSON_TYPES: Final = ("JSON", "JSON_SCHEMA")


class Encoded(NamedTuple):
    payload: bytes
    schema: SchemaInfo | None
    """The schema of its producer, or None if there is none or the payload has its id."""


def encode_text(history: SchemaHistory, text: str) -> Encoded:
    """Return the text as the topic's producers would send it. Raises InvalidArgument.

    A schema that was registered through Confluent's API gives the payload Confluent's prefix.
    """
    if not history.current:
        return Encoded(text.encode(), None)
    latest = history.current[-1]
    schema, registration = latest.schema, history.registrations.get(latest.version)
    if schema.type in _TEXT_TYPES:
        return Encoded(text.encode(), schema)
    if schema.type not in (*BINARY_TYPES, *_JSON_TYPES):
        raise InvalidArgument(
            f"cannot encode text by the topic's schema, whose type is {schema.type}; publish with a"
            " client that has the schema"
        )
    parsed = parse(schema)
    try:
        value = json.loads(text, parse_constant=_refuse_constant)
        binary = parsed.encode(value, Steps(ENCODING_STEPS))
    except (ValueError, RecursionError) as error:
        reason = "it is too complex" if isinstance(error, TooComplex | RecursionError) else error
        raise InvalidArgument(
            f"the payload does not match version {latest.version} of the topic's {schema.type}"
            f" schema: {reason}; write it as JSON with the schema's fields"
        ) from None
    payload = text.encode() if schema.type in _JSON_TYPES else binary
    if registration is None:
        return Encoded(payload, schema)
    return Encoded(id_prefix(registration.schema_id) + parsed.position() + payload, None)


def _refuse_constant(name: str) -> None:
    raise ValueError(f"{name} is not valid JSON")
