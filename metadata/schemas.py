"""The schema history of each topic. One node holds all versions of a subject."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from magnetar.errors import AlreadyExists, BadVersion, ConnectionLoss, NotFound
from magnetar.schema_info import SchemaInfo, SchemaVersion
from magnetar.topic import TopicName
from metadata import paths
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.records import Json, RecordReader, encode_record
from metadata.store import Guard, MetadataStore, child_names, parent_of

MAX_CONFLICTS: Final = 20
"""The maximum number of attempts for a change that conflicts with other writers."""


@dataclass(frozen=True, slots=True)
class SchemaHistory:
    """The versions of a subject, oldest first."""

    versions: tuple[SchemaVersion, ...] = ()
    next_version: int = 0
    unknown_fields: Mapping[str, Any] = field(default_factory=dict, repr=False, hash=False)

    @property
    def current(self) -> tuple[SchemaVersion, ...]:
        """The versions that are not deleted."""
        return tuple(one for one in self.versions if not one.deleted)

    def find(self, version: int) -> SchemaVersion | None:
        return next((one for one in self.versions if one.version == version), None)


def encode_history(history: SchemaHistory) -> bytes:
    versions: list[Json] = [
        {
            "version": one.version,
            "type": one.schema.type,
            "definition": one.schema.definition,
            "properties": dict(one.schema.properties),
            "created_ms": one.created_ms,
            "deleted": one.deleted,
        }
        for one in history.versions
    ]
    fields: dict[str, Json] = {"versions": versions, "next_version": history.next_version}
    return encode_record(fields, history.unknown_fields)


def decode_history(value: bytes) -> SchemaHistory:
    """Raise InvalidFrame if the record is malformed, and NotSupported if its format is newer."""
    reader, versions = RecordReader("schema history", value), []
    for item in reader.items("versions"):
        one = RecordReader.nested("schema version", item)
        schema = SchemaInfo(one.text("type"), one.text("definition"), dict(one.properties()))
        versions.append(
            SchemaVersion(
                one.number("version"), schema, one.number("created_ms"), one.flag("deleted")
            )
        )
    return SchemaHistory(tuple(versions), reader.number("next_version"), reader.rest())


class SchemaRepository:
    """Stores histories by the name of a topic or of one of its partitions.

    As in `metadata.topic_nodes`, a deletion changes the version of the parent node, and each write
    checks it. A late write therefore cannot replace the history of a re-created topic.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def read(self, topic: TopicName) -> SchemaHistory:
        """Return the history, which is empty if the topic never had a schema."""
        try:
            return decode_history((await self._store.get(_path_of(topic))).value)
        except NotFound:
            return SchemaHistory()

    async def change(
        self, topic: TopicName, changed: Callable[[SchemaHistory], Awaitable[SchemaHistory]]
    ) -> SchemaHistory:
        """Store and return `changed(history)`. It is called again after a conflict."""
        path = _path_of(topic)
        for _ in range(MAX_CONFLICTS):
            try:
                guard = await self._guard(path)
                record = await self._store.get(path)
            except NotFound:
                record = None
            before = SchemaHistory() if record is None else decode_history(record.value)
            after = await changed(before)
            with suppress(AlreadyExists, BadVersion, NotFound):
                if after == before:
                    pass
                elif record is None:
                    await create_settled(self._store, path, encode_history(after))
                else:
                    value = encode_history(after)
                    await put_settled(self._store, path, value, record.version, guard)
                return after
        raise _contended(path)

    async def delete(self, topic: TopicName, is_wanted: Callable[[], Awaitable[bool]]) -> None:
        """Delete a history, unless `is_wanted`, which is called before each write, says no."""
        await self._delete(_path_of(topic), is_wanted)

    async def delete_all(
        self, tenant: str, namespace: str, is_wanted: Callable[[], Awaitable[bool]]
    ) -> None:
        folder = paths.subjects_of(tenant, namespace)
        for bucket in await child_names(self._store, folder):
            for subject in await child_names(self._store, f"{folder}/{bucket}"):
                await self._delete(f"{folder}/{bucket}/{subject}", is_wanted)

    async def _delete(self, path: str, is_wanted: Callable[[], Awaitable[bool]]) -> None:
        for _ in range(MAX_CONFLICTS):
            with suppress(BadVersion):
                with suppress(NotFound):
                    guard = await self._guard(path)
                    record = await self._store.get(path)
                    if await is_wanted():
                        await delete_settled(self._store, path, record.version, guard)
                return
        raise _contended(path)

    async def _guard(self, path: str) -> Guard:
        return Guard(parent_of(path), (await self._store.get(parent_of(path))).version)


def _path_of(topic: TopicName) -> str:
    local = topic.base.full.split("/", 4)[4]
    return paths.subject(topic.tenant, topic.namespace, f"{local}-value")


def _contended(path: str) -> ConnectionLoss:
    return ConnectionLoss(f"cannot change {path}: it keeps being changed concurrently; try again")
