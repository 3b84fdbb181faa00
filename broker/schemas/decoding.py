"""Converts stored Avro and Protobuf payloads to JSON, for search and the console."""

from __future__ import annotations

import json
import math
from base64 import b64encode
from dataclasses import replace
from typing import Final

from broker.schemas.definitions import parse
from broker.schemas.language import Parsed, Steps
from broker.schemas.registry import SchemaRegistry
from magnetar.admin.topic_values import StoredMessage
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import TopicName
from metadata.schemas import SchemaHistory

MAX_PAYLOAD_BYTES: Final = 256 << 10
MAX_JSON_CHARACTERS: Final = 1 << 20
"""The maximum size of a decoded payload, and of all those in the response to a peek."""
DECODING_STEPS: Final = 20_000
"""The maximum number of values in a payload."""
_BINARY_TYPES: Final = ("AVRO", "PROTOBUF_NATIVE")


class PayloadDecoder:
    """Decodes the messages of one topic during one request."""

    def __init__(self, registry: SchemaRegistry, topic: TopicName) -> None:
        self._registry = registry
        self._topic = topic
        self._history = SchemaHistory()
        self._parsed: dict[int, Parsed | None] = {}
        self._characters_left = MAX_JSON_CHARACTERS

    async def load(self, version: int) -> None:
        """Prepare `json_of` for a version."""
        if version < 0 or version in self._parsed:
            return
        if self._history.find(version) is None:
            self._history = await self._registry.history(self._topic)
        found = self._history.find(version)
        is_binary = found is not None and found.schema.type in _BINARY_TYPES
        self._parsed[version] = parse(found.schema) if found and is_binary else None

    def json_of(self, version: int, payload: bytes) -> str | None:
        """Return a payload as JSON. Call `load` first.

        Return None if the schema is unknown or not binary, or the payload is too large or does not
        match it.
        """
        parsed = self._parsed.get(version)
        if parsed is None or len(payload) > MAX_PAYLOAD_BYTES:
            return None
        try:
            value = parsed.decode(payload, Steps(DECODING_STEPS))
            return json.dumps(_plain(value, Steps(MAX_JSON_CHARACTERS)), ensure_ascii=False)
        except Exception:  # the libraries raise many kinds for malformed input
            return None

    async def with_json(self, message: StoredMessage) -> StoredMessage:
        """Return the message with its field `decoded` set, if possible."""
        version, is_whole = message.schema_version, len(message.data) == message.data_bytes
        if version is None or not is_whole or self._characters_left <= 0:
            return message
        await self.load(version)
        await yield_to_loop()
        decoded = self.json_of(version, message.data)
        self._characters_left -= len(decoded or "")
        return replace(message, decoded=decoded)


def _plain(value: object, characters: Steps) -> object:
    """Replace what JSON lacks. Count the text, since a schema's long names may be repeated."""
    if isinstance(value, dict):
        return {_plain(key, characters): _plain(one, characters) for key, one in value.items()}
    if isinstance(value, list):
        return [_plain(one, characters) for one in value]
    if isinstance(value, bytes):
        value = b64encode(value).decode()
    if isinstance(value, str):
        characters.take(len(value))
    return str(value) if isinstance(value, float) and not math.isfinite(value) else value
