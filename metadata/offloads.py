"""The records about offloading: a ledger's object, and which store belongs to the cluster."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from magnetar.errors import InvalidFrame, NotFound
from metadata import paths
from metadata.cas import create_settled, put_settled
from metadata.records import Json, RecordReader, encode_record
from metadata.store import MetadataStore


class EntrySummary(NamedTuple):
    """What a search by ordinal or by time needs to know about an entry."""

    first_ordinal: int = 0
    messages: int = 0
    append_time_ms: int = 0


@dataclass(frozen=True, slots=True)
class Offload:
    """A verified object with all entries of a ledger (O1).

    `name` is the last part of the object's key. `first` and `last` let a search pass the ledger
    without a request to the store.
    """

    name: str
    size_bytes: int
    offloaded_ms: int
    first: EntrySummary
    last: EntrySummary
    on_bookies: bool = True
    """Whether the bookies still have the ledger too."""


def encode_offload(offload: Offload) -> Json:
    return [
        offload.name,
        offload.size_bytes,
        offload.offloaded_ms,
        [*offload.first],
        [*offload.last],
        offload.on_bookies,
    ]


def decode_offload(part: Any) -> Offload:
    """Decode an offload from its array. Raises InvalidFrame if it is malformed."""
    match part:
        case [
            str(name),
            int(size_bytes),
            int(offloaded_ms),
            [int(), int(), int()] as first,
            [int(), int(), int()] as last,
            bool(on_bookies),
        ] if name:
            summaries = EntrySummary(*first), EntrySummary(*last)
            return Offload(name, size_bytes, offloaded_ms, *summaries, on_bookies)
    raise InvalidFrame(f"malformed offload in a stored topic record: {part!r:.100}")


@dataclass(frozen=True, slots=True)
class ObjectStoreRecord:
    """Names the cluster's folder in its object store, and the marker object in that folder.

    A store without this marker is another store, or is not mounted.
    """

    folder: str
    marker: str
    unknown_fields: Mapping[str, Any] = field(default_factory=dict, repr=False, hash=False)


def encode_object_store(record: ObjectStoreRecord) -> bytes:
    return encode_record({"folder": record.folder, "marker": record.marker}, record.unknown_fields)


def decode_object_store(value: bytes) -> ObjectStoreRecord:
    """Raises InvalidFrame if the record is malformed, and NotSupported if its format is newer."""
    reader = RecordReader("object store", value)
    return ObjectStoreRecord(reader.text("folder"), reader.text("marker"), reader.rest())


class ObjectStoreRepository:
    """Stores the `ObjectStoreRecord`. Any call may raise ConnectionLoss or SessionExpired."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def read(self) -> ObjectStoreRecord | None:
        """Return the record, or None if the cluster has offloaded nothing yet."""
        try:
            return decode_object_store((await self._store.get(paths.OBJECT_STORE)).value)
        except NotFound:
            return None

    async def create(self, record: ObjectStoreRecord) -> None:
        """Raises AlreadyExists."""
        await create_settled(self._store, paths.OBJECT_STORE, encode_object_store(record))

    async def sync(self) -> None:
        """Make this session's later reads see all writes that completed before the call.

        A server of ZooKeeper may lag behind, but not behind a write of the reading session.
        """
        found = await self._store.get(paths.OBJECT_STORE)
        await put_settled(self._store, paths.OBJECT_STORE, found.value, found.version)
