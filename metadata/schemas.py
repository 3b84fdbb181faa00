"""The schema history of each subject, such as a topic. One node holds all its versions."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import batched
from typing import Annotated, Final, NamedTuple

from magnetar.errors import AlreadyExists, BadVersion, ConnectionLoss, NotFound
from magnetar.schema_info import SchemaInfo, SchemaVersion
from magnetar.topic import TopicName
from metadata import paths
from metadata.bucket_guards import read_guard
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.declarations import Array, NotStored, Sparse, UnknownFields, WrittenIf
from metadata.records import (
    RecordCodec,
    decode_record,
    encode_record,
    malformed,
)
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

    versions: NotStored[tuple[SchemaVersion, ...]] = ()
    next_version: int = 0
    unknown_fields: UnknownFields = field(default_factory=dict, repr=False, hash=False)
    registrations: NotStored[Mapping[int, Registration]] = field(default_factory=dict, hash=False)
    """By version, for those that came through Confluent's API."""
    removed_end: Sparse[int] = 0
    """Messages may name removed versions below this number, so an import must not take them."""
    mode: Sparse[str] = ""
    compatibility: Sparse[str] = ""
    """Only for a subject that is no topic's, and therefore has no policies."""

    @property
    def current(self) -> tuple[SchemaVersion, ...]:
        """The versions that are not deleted."""
        return tuple(version for version in self.versions if not version.deleted)

    def find(self, version: int) -> SchemaVersion | None:
        return next((stored for stored in self.versions if stored.version == version), None)


@dataclass(frozen=True, slots=True)
class _StoredVersion:
    """An item of the stored `versions`: a version, with its registration if `key` is set."""

    version: int
    type: str
    definition: str
    properties: Mapping[str, str]
    created_ms: int
    deleted: bool
    id: Sparse[int | None] = None
    key: Sparse[str] = ""
    references: Annotated[tuple[Array[Reference], ...], WrittenIf("key")] = ()


@dataclass(frozen=True, slots=True)
class _StoredVersions:
    versions: list[_StoredVersion]


_HISTORY: Final = RecordCodec("schema history", SchemaHistory)
_VERSIONS: Final = RecordCodec("schema history", _StoredVersions)


def encode_history(history: SchemaHistory) -> bytes:
    versions = [
        _StoredVersion(
            version.version,
            version.schema.type,
            version.schema.definition,
            version.schema.properties,
            version.created_ms,
            version.deleted,
            *history.registrations.get(version.version, ()),
        )
        for version in history.versions
    ]
    return encode_record(
        _HISTORY.to_fields(history) | _VERSIONS.to_fields(_StoredVersions(versions))
    )


def decode_history(value: bytes) -> SchemaHistory:
    """Decode a subject's record. Raises InvalidFrame, and NotSupported if its format is newer."""
    fields = decode_record("schema history", value)
    versions, registrations = [], {}
    for stored in _VERSIONS.from_fields({"versions": fields.pop("versions", [])}).versions:
        schema = SchemaInfo(stored.type, stored.definition, stored.properties)
        versions.append(SchemaVersion(stored.version, schema, stored.created_ms, stored.deleted))
        if stored.key:
            if stored.id is None:
                raise malformed("schema history", "versions.id")
            registrations[stored.version] = Registration(stored.id, stored.key, stored.references)
    return _HISTORY.from_fields(fields, versions=tuple(versions), registrations=registrations)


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
        for some_buckets in batched(buckets, BUCKETS_AT_ONCE, strict=False):
            some = (f"{folder}/{bucket}" for bucket in some_buckets)
            for keys in await asyncio.gather(*(child_names(self._store, x) for x in some)):
                names += keys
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
