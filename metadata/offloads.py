"""The records about offloading: a ledger's object, and which store belongs to the cluster."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Annotated, Final, NamedTuple

from magnetar.errors import BadVersion, ConnectionLoss, NotFound
from metadata import paths
from metadata.cas import MAX_ATTEMPTS, create_settled, put_settled
from metadata.declarations import Array, MayBeAbsent, NonEmpty, Sparse, UnknownFields, WrittenIf
from metadata.records import RecordCodec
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

    name: NonEmpty[str]
    size_bytes: int
    offloaded_ms: int
    first: Array[EntrySummary]
    last: Array[EntrySummary]
    on_bookies: bool = True
    """Whether the bookies still have the ledger too."""


@dataclass(frozen=True, slots=True)
class ObjectStoreRecord:
    """Names the cluster's folder in its object store, and the marker object in that folder.

    A store without this marker is another store, or is not mounted.
    """

    folder: str
    marker: str
    known_below: MayBeAbsent[int] = field(default=0, kw_only=True)
    """This cluster has uploaded no ledger with this or a higher id (O8)."""
    taken: Sparse[tuple[str, ...]] = field(default=(), kw_only=True)
    """The other generations whose objects the generation `taken_by` has taken over (O6)."""
    taken_by: Annotated[str, WrittenIf("taken")] = field(default="", kw_only=True)
    unknown_fields: UnknownFields = field(default_factory=dict, repr=False, hash=False)


_OBJECT_STORE: Final = RecordCodec("object store", ObjectStoreRecord)
encode_object_store: Final = _OBJECT_STORE.encode
decode_object_store: Final = _OBJECT_STORE.decode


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
        """Create the record. Raises AlreadyExists."""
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
            node = await self._store.get(paths.OBJECT_STORE)
            value = encode_object_store(change(decode_object_store(node.value)))
            with suppress(BadVersion):
                await put_settled(self._store, paths.OBJECT_STORE, value, node.version)
                return
        raise ConnectionLoss(f"cannot write {paths.OBJECT_STORE}: too many concurrent writers")
