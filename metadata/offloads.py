"""The records about offloading: a ledger's object, and which store belongs to the cluster."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from magnetar.errors import BadVersion, ConnectionLoss, InvalidFrame, NotFound
from metadata import paths
from metadata.cas import MAX_ATTEMPTS, create_settled, put_settled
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
    known_below: int = field(default=0, kw_only=True)
    """This cluster has uploaded no ledger with this or a higher id (O8)."""
    taken: tuple[str, ...] = field(default=(), kw_only=True)
    """The other generations whose objects the generation `taken_by` has taken over (O6)."""
    taken_by: str = field(default="", kw_only=True)
    unknown_fields: Mapping[str, Any] = field(default_factory=dict, repr=False, hash=False)


def encode_object_store(record: ObjectStoreRecord) -> bytes:
    fields: dict[str, Json] = {"folder": record.folder, "marker": record.marker}
    fields["known_below"] = record.known_below
    if record.taken:
        fields |= {"taken": [*record.taken], "taken_by": record.taken_by}
    return encode_record(fields, record.unknown_fields)


def decode_object_store(value: bytes) -> ObjectStoreRecord:
    """Raises InvalidFrame if the record is malformed, and NotSupported if its format is newer."""
    reader = RecordReader("object store", value)
    return ObjectStoreRecord(
        reader.text("folder"),
        reader.text("marker"),
        known_below=reader.number("known_below", 0),
        taken=reader.texts("taken"),
        taken_by=reader.text("taken_by", ""),
        unknown_fields=reader.rest(),
    )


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
        await self.update(lambda record: record)

    async def note_known(self, below: int) -> None:
        """Raise `known_below`. Raises NotFound."""
        await self.update(lambda now: replace(now, known_below=max(now.known_below, below)))

    async def update(self, change: Callable[[ObjectStoreRecord], ObjectStoreRecord]) -> None:
        """Apply a pure function to the record, and write the result. Raises NotFound."""
        for _ in range(MAX_ATTEMPTS):
            found = await self._store.get(paths.OBJECT_STORE)
            value = encode_object_store(change(decode_object_store(found.value)))
            with suppress(BadVersion):
                await put_settled(self._store, paths.OBJECT_STORE, value, found.version)
                return
        raise ConnectionLoss(f"cannot write {paths.OBJECT_STORE}: too many concurrent writers")
