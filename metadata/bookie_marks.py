"""Stores each bookie's mark: the position up to which its log is synced (R17).

The bookie updates its mark in the metadata every second, and also keeps the last mark on its disk.
Comparing the metadata with the disk detects a restore from a backup:

- If the log ends before the mark in the metadata, the disk was restored. No other check detects
  this case, because a restored disk has the right cookie and an intact log.
- If the mark in the metadata is older than the mark on disk, the metadata was restored (R19).
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Annotated, Final

from magnetar.errors import AlreadyExists, BadVersion, ConnectionLoss, NotFound
from magnetar.ids import BookieId
from metadata import paths
from metadata.batching import in_batches
from metadata.cas import MAX_ATTEMPTS, create_settled, put_settled
from metadata.declarations import MinusOneIfNone, Sparse, UnknownFields, WrittenIf
from metadata.records import RecordCodec
from metadata.store import MetadataStore


@dataclass(frozen=True, slots=True, order=True)
class BookieMark:
    """The position (log file number and byte offset) up to which a bookie's log is synced.

    A later position compares greater. `next_ledger` is an exclusive upper bound on the ledger ids
    that the bookie had seen at that point.
    """

    file: int
    offset: int
    next_ledger: Sparse[int] = 0
    unknown_fields: UnknownFields = field(
        default_factory=dict, repr=False, hash=False, compare=False
    )
    address: Sparse[str] = field(default="", compare=False)
    """The bookie's address. Operators need it when the registration is gone."""
    stored_bytes: Annotated[int, WrittenIf("address")] = field(default=0, compare=False)
    """The size of the bookie's undeleted entries. It is valid only with an address."""
    earlier_next_ledger: Sparse[MinusOneIfNone[int]] = field(default=None, compare=False)
    """What `next_ledger` was `RECENT_IDS_S` earlier, if it was lower."""

    @property
    def first_recent_ledger(self) -> int:
        """The lowest id that may have been allocated, but not used yet (R19)."""
        return self.next_ledger if self.earlier_next_ledger is None else self.earlier_next_ledger

    @property
    def status(self) -> tuple[str, int]:
        """The fields that only operators need."""
        return self.address, self.stored_bytes


_MARK: Final = RecordCodec("bookie mark", BookieMark)
encode_mark: Final = _MARK.encode
decode_mark: Final = _MARK.decode


class BookieMarks:
    """Stores the position up to which one bookie's log is synced. Only that bookie writes it."""

    def __init__(self, store: MetadataStore, bookie_id: BookieId) -> None:
        self._store = store
        self._path = paths.bookie_mark(bookie_id)

    async def read(self) -> BookieMark | None:
        """Return the position up to which the bookie's log is synced, or None if no position is
        stored.

        Bookies of release 0.1.0 do not store this position.
        """
        try:
            return decode_mark((await self._store.get(self._path)).value)
        except NotFound:
            return None

    async def is_current(self, mark: BookieMark | None, next_ledger: int) -> bool:
        """Return whether `mark` equals the synced log position that the metadata stores for the
        bookie.

        The check uses a compare-and-set, because a plain read may come from a stale replica. Raises
        ConnectionLoss or SessionExpired.

        Pass None as `mark` to check that no position is stored yet. If none is, the method stores
        an initial position with `next_ledger`, and returns True.
        """
        try:
            if mark is None:
                value = encode_mark(BookieMark(0, 0, next_ledger))
                await create_settled(self._store, self._path, value)
                return True
            record = await self._store.get(self._path)
            if decode_mark(record.value) != mark:
                return False
            await put_settled(self._store, self._path, record.value, record.version)
        except AlreadyExists, BadVersion, NotFound:
            return False
        return True

    async def write(self, mark: BookieMark) -> None:
        """Store the bookie's synced log position, unless a later one is already stored.

        Raises ConnectionLoss or SessionExpired.
        """
        for _ in range(MAX_ATTEMPTS):
            try:
                record = await self._store.get(self._path)
                known = decode_mark(record.value)
                if known < mark or (known == mark and known.status != mark.status):
                    value = encode_mark(replace(mark, unknown_fields=known.unknown_fields))
                    await put_settled(self._store, self._path, value, record.version)
                return
            except NotFound:
                await create_settled(self._store, self._path, encode_mark(mark))
                return
            except BadVersion:
                continue
        raise ConnectionLoss(f"{self._path} is being written by another process")


async def marks_of(store: MetadataStore, bookies: Iterable[BookieId]) -> dict[BookieId, BookieMark]:
    """Return the marks of those bookies that have reported their address and size."""
    marks = in_batches(lambda bookie: BookieMarks(store, bookie).read(), [*bookies])
    return {bookie: mark async for bookie, mark in marks if mark is not None and mark.address}
