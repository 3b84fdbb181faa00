"""The schema history of each subject, such as a topic. One node holds all its versions."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from magnetar.errors import AlreadyExists, BadVersion, ConnectionLoss, NotFound
from magnetar.schema_info import SchemaInfo, SchemaVersion
from magnetar.topic import TopicName
from metadata import paths
from metadata.bucket_guards import read_guard
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.records import Json, RecordReader, encode_record
from metadata.store import Guard, MetadataStore, child_names, parent_of

BUCKETS_AT_ONCE: Final = 16
MAX_CONFLICTS: Final = 20
"""The maximum number of attempts for a change that conflicts with other writers."""


class Subject(NamedTuple):
    tenant: str
    namespace: str
    name: str


class Reference(NamedTuple):
    """A schema that another one uses under `name`. Confluent's versions count from 1."""

    name: str
    subject: str
    version: int


class Registration(NamedTuple):
    """What Confluent's API adds to a version. See `metadata.schema_ids`."""

    schema_id: int
    key: str
    references: tuple[Reference, ...]


@dataclass(frozen=True, slots=True)
class SchemaHistory:
    """The versions of a subject, oldest first."""

    versions: tuple[SchemaVersion, ...] = ()
    next_version: int = 0
    unknown_fields: Mapping[str, Any] = field(default_factory=dict, repr=False, hash=False)
    registrations: Mapping[int, Registration] = field(default_factory=dict, hash=False)
    """By version, for those that came through Confluent's API."""
    removed_end: int = 0
    """Messages may name removed versions below this number, so an import must not take them."""
    mode: str = ""
    compatibility: str = ""
    """Only for a subject that is no topic's, and therefore has no policies."""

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
            **_registration_fields(history.registrations.get(one.version)),
        }
        for one in history.versions
    ]
    fields: dict[str, Json] = {"versions": versions, "next_version": history.next_version}
    for name in ("removed_end", "mode", "compatibility"):
        if value := getattr(history, name):
            fields[name] = value
    return encode_record(fields, history.unknown_fields)


def _registration_fields(one: Registration | None) -> dict[str, Json]:
    if one is None:
        return {}
    references: list[Json] = [[*reference] for reference in one.references]
    return {"id": one.schema_id, "key": one.key, "references": references}


def references_of(reader: RecordReader) -> tuple[Reference, ...]:
    items = reader.items("references")
    if not all(isinstance(one, list) and [*map(type, one)] == [str, str, int] for one in items):
        raise reader.malformed("references")
    return tuple(Reference(*one) for one in items)


def decode_history(value: bytes) -> SchemaHistory:
    """Raise InvalidFrame if the record is malformed, and NotSupported if its format is newer."""
    reader, versions = RecordReader("schema history", value), []
    registrations = {}
    for item in reader.items("versions"):
        one = RecordReader.nested("schema version", item)
        schema = SchemaInfo(one.text("type"), one.text("definition"), dict(one.properties()))
        versions.append(
            SchemaVersion(
                one.number("version"), schema, one.number("created_ms"), one.flag("deleted")
            )
        )
        if key := one.text("key", ""):
            registration = Registration(one.number("id"), key, references_of(one))
            registrations[versions[-1].version] = registration
    return SchemaHistory(
        tuple(versions),
        reader.number("next_version"),
        registrations=registrations,
        removed_end=reader.number("removed_end", 0),
        mode=reader.text("mode", ""),
        compatibility=reader.text("compatibility", ""),
        unknown_fields=reader.rest(),
    )


class SchemaRepository:
    """Stores histories by subject, or by the name of a topic or of one of its partitions.

    As in `metadata.topic_nodes`, a deletion changes the version of the parent node, and each write
    checks it. A late write therefore cannot replace the history of a re-created topic.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def read(self, topic: TopicName | Subject) -> SchemaHistory:
        """Return the history, which is empty if the topic never had a schema."""
        try:
            return decode_history((await self._store.get(_path_of(topic))).value)
        except NotFound:
            return SchemaHistory()

    async def subjects(self, tenant: str, namespace: str) -> list[Subject]:
        folder = paths.subjects_of(tenant, namespace)
        buckets, names = await child_names(self._store, folder), list[str]()
        for start in range(0, len(buckets), BUCKETS_AT_ONCE):
            some = (f"{folder}/{one}" for one in buckets[start : start + BUCKETS_AT_ONCE])
            for found in await asyncio.gather(*(child_names(self._store, x) for x in some)):
                names += found
        return sorted(Subject(tenant, namespace, paths.decode_name(name)) for name in names)

    async def count_in_bucket(self, subject: Subject) -> int:
        """Return the number of subjects in the same of the namespace's 256 folders."""
        return len(await child_names(self._store, parent_of(_path_of(subject))))

    async def change(
        self,
        topic: TopicName | Subject,
        changed: Callable[[SchemaHistory], Awaitable[SchemaHistory]],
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
                elif after == SchemaHistory():
                    await delete_settled(self._store, path, record.version, guard)
                else:
                    value = encode_history(after)
                    await put_settled(self._store, path, value, record.version, guard)
                return after
        raise contended(path)

    async def delete(self, topic: TopicName, is_wanted: Callable[[], Awaitable[bool]]) -> None:
        """Delete a history, unless `is_wanted`, which is called before each write, says no."""
        await self._delete(_path_of(topic), is_wanted)

    async def delete_all(
        self, tenant: str, namespace: str, is_wanted: Callable[[], Awaitable[bool]]
    ) -> None:
        for subject in await self.subjects(tenant, namespace):
            await self._delete(_path_of(subject), is_wanted)

    async def _delete(self, path: str, is_wanted: Callable[[], Awaitable[bool]]) -> None:
        for _ in range(MAX_CONFLICTS):
            with suppress(BadVersion):
                with suppress(NotFound):
                    guard = await self._guard(path)
                    record = await self._store.get(path)
                    if await is_wanted():
                        await delete_settled(self._store, path, record.version, guard)
                return
        raise contended(path)

    async def _guard(self, path: str) -> Guard:
        return await read_guard(self._store, parent_of(path))


def subject_of(topic: TopicName) -> Subject:
    return Subject(topic.tenant, topic.namespace, f"{topic.base.local}-value")


def _path_of(topic: TopicName | Subject) -> str:
    return paths.subject(*(topic if isinstance(topic, Subject) else subject_of(topic)))


def contended(path: str) -> ConnectionLoss:
    return ConnectionLoss(f"cannot change {path}: it keeps being changed concurrently; try again")
