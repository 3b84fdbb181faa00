"""The schema ids of Confluent's API. In a namespace, an id never names two different schemas."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from magnetar.errors import AlreadyExists, BadVersion, InvalidArgument, NotFound
from magnetar.schema_info import SchemaInfo
from metadata import paths
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.declarations import Array, Sparse, UnknownFields
from metadata.records import RecordCodec, decode_field, decode_record, encode_record
from metadata.schemas import MAX_CONFLICTS, Reference, contended
from metadata.store import MetadataStore, child_names

MAX_ID: Final = (1 << 31) - 1


@dataclass(frozen=True, slots=True)
class IdentifiedSchema:
    """A schema as Confluent's clients see it."""

    key: str
    """A hash that is equal for equal content."""
    schema: SchemaInfo
    """The schema for a history, which includes all that it refers to."""
    text: str
    references: tuple[Reference, ...] = ()
    unknown_fields: UnknownFields = field(default_factory=dict, repr=False, hash=False)


@dataclass(frozen=True, slots=True)
class NamespaceIds:
    next_id: int = 1
    mode: str = ""
    unknown_fields: UnknownFields = field(default_factory=dict, repr=False, hash=False)


@dataclass(frozen=True, slots=True)
class _StoredSchema:
    """The stored form of an `IdentifiedSchema`. `text` is None if it equals the definition."""

    key: str
    type: str
    definition: str
    references: tuple[Array[Reference], ...]
    unknown_fields: UnknownFields
    text: Sparse[str | None] = None


_SCHEMA: Final = RecordCodec("schema id", _StoredSchema)
_STATE: Final = RecordCodec("schema ids", NamespaceIds)


def encode_identified(identified: IdentifiedSchema) -> bytes:
    schema = identified.schema
    return _SCHEMA.encode(
        _StoredSchema(
            identified.key,
            schema.type,
            schema.definition,
            identified.references,
            identified.unknown_fields,
            None if identified.text == schema.definition else identified.text,
        )
    )


def decode_identified(value: bytes) -> tuple[str, IdentifiedSchema | None]:
    """Return the key, and the schema unless it was removed."""
    fields = decode_record("schema id", value)
    if fields.get("type", "") == "":
        return decode_field("schema id", value, "key", str), None
    stored = _SCHEMA.from_fields(fields)
    schema = SchemaInfo(stored.type, stored.definition)
    text = stored.definition if stored.text is None else stored.text
    return stored.key, IdentifiedSchema(
        stored.key, schema, text, stored.references, stored.unknown_fields
    )


class SchemaIdRepository:
    """The ids of one namespace. Any call may raise MetadataError."""

    def __init__(self, store: MetadataStore, tenant: str, namespace: str) -> None:
        self._store = store
        self._folder = paths.schema_ids_of(tenant, namespace)
        self._state = paths.schema_id_counter(self._folder)

    async def mode(self) -> str:
        return _decode_state(await self._value(self._state)).mode

    async def set_mode(self, mode: str) -> None:
        await self._change_state(lambda state: replace(state, mode=mode))

    async def read(self, schema_id: int) -> IdentifiedSchema | None:
        value = await self._value(paths.schema_id(self._folder, schema_id))
        return None if value is None else decode_identified(value)[1]

    async def find(self, key: str) -> int | None:
        """Return the first id of this content, even if its definition was removed."""
        value = await self._value(paths.schema_key(self._folder, key))
        return None if value is None else decode_field("schema key", value, "id", int)

    async def allot(self, schema: IdentifiedSchema, lowest: int) -> int:
        """Return the schema's id. A new one is at least `lowest`."""

        def advanced(state: NamespaceIds) -> NamespaceIds:
            if (taken := max(state.next_id, lowest)) > MAX_ID:
                raise InvalidArgument("the namespace has used all schema ids; use another one")
            return replace(state, next_id=taken + 1)

        for _ in range(MAX_CONFLICTS):
            known = await self.find(schema.key)
            wanted = (await self._change_state(advanced)).next_id - 1 if known is None else known
            # An import may have taken the id. Of concurrent callers, the first one's id counts.
            if await self.bind(wanted, schema) and wanted in (known, await self.find(schema.key)):
                return wanted
        raise contended(self._state)

    async def bind(self, schema_id: int, schema: IdentifiedSchema) -> bool:
        """Make an id name the schema. Return False if it has ever named another."""

        def bound(value: bytes | None) -> bytes:
            key, present = (schema.key, None) if value is None else decode_identified(value)
            return value if value and (present or key != schema.key) else encode_identified(schema)

        stored = await self._change(paths.schema_id(self._folder, schema_id), bound)
        if decode_identified(stored)[0] != schema.key:
            return False
        index = encode_record({"id": schema_id})
        await self._change(paths.schema_key(self._folder, schema.key), lambda old: old or index)
        return True

    async def remove(self, schema_id: int, key: str) -> None:
        """Remove a definition. The id stays reserved for its content."""
        reserved = encode_record({"key": key})
        await self._change(paths.schema_id(self._folder, schema_id), lambda _: reserved)

    async def delete_all(self, is_wanted: Callable[[], Awaitable[bool]]) -> None:
        # The keys sort first, so that an interrupted deletion leaves no key without its id.
        for bucket in await child_names(self._store, self._folder):
            folder = f"{self._folder}/{bucket}"
            for name in await child_names(self._store, folder):
                if not await is_wanted():
                    return
                with suppress(NotFound):
                    await delete_settled(self._store, f"{folder}/{name}")

    async def _value(self, path: str) -> bytes | None:
        try:
            return (await self._store.get(path)).value
        except NotFound:
            return None

    async def _change_state(self, changed: Callable[[NamespaceIds], NamespaceIds]) -> NamespaceIds:
        def encoded(value: bytes | None) -> bytes:
            return _STATE.encode(changed(_decode_state(value)))

        return _decode_state(await self._change(self._state, encoded))

    async def _change(self, path: str, changed: Callable[[bytes | None], bytes]) -> bytes:
        for _ in range(MAX_CONFLICTS):
            with suppress(AlreadyExists, BadVersion):
                try:
                    record = await self._store.get(path)
                    if (value := changed(record.value)) != record.value:
                        await put_settled(self._store, path, value, record.version)
                except NotFound:
                    await create_settled(self._store, path, value := changed(None))
                return value
        raise contended(path)


def _decode_state(value: bytes | None) -> NamespaceIds:
    return NamespaceIds() if value is None else _STATE.decode(value)
