"""Decodes Avro messages that have no schema version, and may have Confluent's prefix instead.

Plain Avro can start with a zero byte too, so a prefix counts only if the registry has its id.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, override

from magnetar.admin.transport import Transport, invoke
from magnetar.confluent_prefix import ID_END, schema_id_of
from magnetar.errors import ResourceNotFound
from magnetar.schema import AvroSchema, Schema
from magnetar.wire import admin_pb2 as pb
from magnetar.wire.schemas import schema_of

MAX_KEPT: Final = 1_000
MAX_MISSES: Final = 16
"""After this many unknown ids, only payloads that are not valid as plain Avro are looked up."""


class SchemaIds:
    """The writers' schemas that one consumer has fetched by id."""

    def __init__(self, transport: Transport, topic: str, reader: AvroSchema) -> None:
        self._transport = transport
        self._topic = topic
        self._reader = reader
        self._known: dict[int, Schema] = {}
        self._misses = 0

    async def decoder(self, payloads: Iterable[bytes]) -> Schema:
        """Fetch the schemas that these payloads name, and return a schema that decodes them."""
        if len(self._known) > MAX_KEPT:
            self._known = {}
        known, unknown = self._known, dict[int, str]()
        for payload in payloads:
            schema_id = schema_id_of(payload)
            if schema_id is None or schema_id in known or schema_id in unknown:
                continue
            if self._misses >= MAX_MISSES and self._reader.is_valid(payload):
                continue
            request = pb.GetSchemaByIdRequest(topic=self._topic, schema_id=schema_id)
            try:
                reply = await invoke(self._transport, "GetSchemaById", request, pb.SchemaReply)
            except ResourceNotFound as error:
                unknown[schema_id] = str(error)
                self._misses += 1
            else:
                known[schema_id] = self._reader.for_writer(schema_of(reply.schema.schema))
        return _MaybePrefixed(self._reader, known, unknown)


class _MaybePrefixed(Schema):
    def __init__(
        self, reader: AvroSchema, known: Mapping[int, Schema], unknown: Mapping[int, str]
    ) -> None:
        self._reader, self._known, self._unknown = reader, known, unknown

    @override
    def encode(self, obj: Any) -> bytes:
        return self._reader.encode(obj)

    @override
    def decode(self, data: bytes) -> object:
        if (schema_id := schema_id_of(data)) is None:
            return self._reader.decode(data)
        if schema_id in self._known:
            try:
                return self._known[schema_id].decode(data[ID_END:])
            except Exception:
                with suppress(Exception):
                    return self._reader.decode(data)
                raise
        try:
            return self._reader.decode(data)
        except Exception as error:
            if schema_id not in self._unknown:
                raise
            reason = self._unknown[schema_id]
            raise ValueError(f"it starts like Confluent's prefix, but {reason}") from error
