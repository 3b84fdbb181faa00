"""Converts stored payloads and keys to JSON, for search, the command line and the console.

A payload names its schema by the version in its batch, or by the id in Confluent's prefix.
"""

import json
import math
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from broker.schemas.confluent.subjects import SubjectContext, Subjects
from broker.schemas.definitions import parse
from broker.schemas.language import Steps
from magnetar.admin.topic_values import StoredMessage
from magnetar.confluent_prefix import ID_END, schema_id_of
from magnetar.entry.headers import key_text
from magnetar.runtime.clock import yield_to_loop
from magnetar.schema_info import BINARY_TYPES
from magnetar.topic import TopicName
from metadata.schemas import SchemaHistory, subject_of

MAX_PAYLOAD_BYTES: Final = 256 << 10
MAX_JSON_CHARACTERS: Final = 1 << 20
"""The maximum size of a decoded payload, and of all those in the response to a peek."""
DECODING_STEPS: Final = 20_000
"""The maximum number of values in a payload."""
MAX_UNKNOWN_IDS: Final = 20
"""After this many failed lookups, only the ids of the topic's own subjects are looked up.

Binary numbers often start like a prefix, and each lookup reads the metadata.
"""

_Decode = Callable[[bytes], str]


class PayloadDecoder:
    """Decodes the messages of one topic during one request.

    An id counts only if it is of the topic's namespace, and the current principal may read it.
    """

    def __init__(self, context: SubjectContext, topic: TopicName) -> None:
        self._registry = context.registry
        self._subjects = Subjects(context, topic.tenant, topic.namespace)
        self._topic = topic
        self._history = SchemaHistory()
        self._by_version: dict[int, _Decode | None] = {}
        self._by_id: dict[int, _Decode | None] = {}
        self._unknown_ids = 0
        self._own_ids: set[int] | None = None
        self._characters_left = MAX_JSON_CHARACTERS

    async def load(self, version: int, payloads: Iterable[bytes]) -> None:
        """Prepare `json_of` for payloads of a schema version, or of none if it is negative."""
        if version < 0:
            for schema_id in dict.fromkeys(map(schema_id_of, payloads)):
                if schema_id is not None and schema_id not in self._by_id:
                    await self._load_id(schema_id)
        elif version not in self._by_version:
            if self._history.find(version) is None:
                self._history = await self._registry.history(self._topic)
            found = self._history.find(version)
            self._by_version[version] = None
            if found is not None and found.schema.type in BINARY_TYPES:
                self._by_version[version] = _binary(parse(found.schema).decode)

    async def _load_id(self, schema_id: int) -> None:
        of_values = subject_of(self._topic)
        own = of_values, of_values._replace(name=f"{self._topic.base.local}-key")
        if self._unknown_ids >= MAX_UNKNOWN_IDS:
            if self._own_ids is None:
                self._own_ids = await self._subjects.ids_in(own)
            if schema_id not in self._own_ids:
                return
        found = await self._subjects.readable(schema_id, own)
        if found is None:
            self._unknown_ids += 1
            self._by_id[schema_id] = None
        elif found.schema.type in BINARY_TYPES:
            self._by_id[schema_id] = _binary(parse(found.schema).decode_prefixed)
        else:
            self._by_id[schema_id] = _prefixed_json
        await yield_to_loop()

    def json_of(self, version: int, payload: bytes) -> str | None:
        """Return a payload or key as JSON. Call `load` first.

        Return None if the schema is unknown or the payload is plain text, is too large, or does not
        match the schema.
        """
        if version >= 0:
            decode = self._by_version.get(version)
        else:
            decode = None if (found := schema_id_of(payload)) is None else self._by_id.get(found)
        if decode is None or len(payload) > MAX_PAYLOAD_BYTES:
            return None
        try:
            return decode(payload)
        except Exception:  # the libraries raise many kinds for malformed input
            return None

    async def decoded(self, message: StoredMessage, payload: bytes) -> StoredMessage:
        """Return the message with its whole payload and its key as JSON, where possible."""
        version = -1 if message.schema_version is None else message.schema_version
        await self.load(version, [payload])
        if (text := self.json_of(version, payload)) is not None:
            schema_id = schema_id_of(payload) if version < 0 else None
            message = replace(message, decoded=text, schema_id=schema_id)
        if key := _prefixed_key(message.partition_key or ""):
            await self.load(-1, [key])
            message = replace(message, decoded_key=self.json_of(-1, key))
        return message

    async def with_json(self, message: StoredMessage) -> StoredMessage:
        """Like `decoded`, for a message that has its whole payload, within a limit per request."""
        if len(message.data) != message.data_bytes or self._characters_left <= 0:
            return message
        if message.schema_version is not None or schema_id_of(message.data) is not None:
            await yield_to_loop()
        message = await self.decoded(message, message.data)
        self._characters_left -= len(message.decoded or "") + len(message.decoded_key or "")
        return message


def _binary(decode: Callable[[bytes, Steps], object]) -> _Decode:
    def as_json(payload: bytes) -> str:
        value = decode(payload, Steps(DECODING_STEPS))
        return json.dumps(_plain(value, Steps(MAX_JSON_CHARACTERS)), ensure_ascii=False)

    return as_json


def _prefixed_json(payload: bytes) -> str:
    json.loads(text := payload[ID_END:].decode())
    return text


def _prefixed_key(text: str) -> bytes:
    """Return the bytes of a key that starts with a zero byte, or else no bytes.

    A message has its key in base64 unless that is valid UTF-8.
    """
    if text.startswith("A"):
        with suppress(ValueError):
            key = b64decode(text, validate=True)
            return key if key_text(key) == (text, True) else b""
    return text.encode() if text.startswith("\0") else b""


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
