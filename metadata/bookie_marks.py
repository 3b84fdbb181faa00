"""The position up to which each bookie's log is synced, recorded every second (R17).

A disk that was restored from an older snapshot has the right cookie and an intact log. Only a
record outside the disk can show that something is missing. The disk in turn stores the last mark
that was written, which shows whether the metadata was restored (R19).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from magnetar.errors import AlreadyExists, BadVersion, ConnectionLoss, NotFound
from magnetar.ids import BookieId
from metadata import paths
from metadata.cas import MAX_ATTEMPTS, create_settled, put_settled
from metadata.records import Json, RecordReader, encode_record
from metadata.store import MetadataStore


@dataclass(frozen=True, slots=True, order=True)
class BookieMark:
    """The end of a bookie's last synced commit.

    File numbers grow and are never reused, so a later mark is greater. As far as the bookie knew,
    all ledgers had ids below `next_ledger`.
    """

    file: int
    offset: int
    next_ledger: int = 0
    unknown_fields: Mapping[str, Any] = field(
        default_factory=dict, repr=False, hash=False, compare=False
    )


def encode_mark(mark: BookieMark) -> bytes:
    fields: dict[str, Json] = {"file": mark.file, "offset": mark.offset}
    if mark.next_ledger:
        fields["next_ledger"] = mark.next_ledger
    return encode_record(fields, mark.unknown_fields)


def decode_mark(value: bytes) -> BookieMark:
    """Decode a stored mark.

    Raises InvalidFrame if it is malformed, and NotSupported if its format is newer.
    """
    reader = RecordReader("bookie mark", value)
    return BookieMark(
        reader.number("file"),
        reader.number("offset"),
        reader.number("next_ledger", 0),
        reader.rest(),
    )


class BookieMarks:
    """Reads and writes the mark of one bookie. Only that bookie writes it."""

    def __init__(self, store: MetadataStore, bookie_id: BookieId) -> None:
        self._store = store
        self._path = paths.bookie_mark(bookie_id)

    async def read(self) -> BookieMark | None:
        """Return the mark, or None if the bookie has never written one, as in release 0.1.0."""
        try:
            return decode_mark((await self._store.get(self._path)).value)
        except NotFound:
            return None

    async def is_current(self, mark: BookieMark | None, next_ledger: int) -> bool:
        """Return whether `mark` is the mark that the metadata currently holds.

        This is checked with a write, because a read may come from a replica that lags behind.
        Raises ConnectionLoss or SessionExpired.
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
        except (AlreadyExists, BadVersion, NotFound):
            return False
        return True

    async def write(self, mark: BookieMark) -> None:
        """Store a mark unless the stored one is later. Raises ConnectionLoss or SessionExpired."""
        for _ in range(MAX_ATTEMPTS):
            try:
                record = await self._store.get(self._path)
                known = decode_mark(record.value)
                if known < mark:
                    value = encode_mark(replace(mark, unknown_fields=known.unknown_fields))
                    await put_settled(self._store, self._path, value, record.version)
                return
            except NotFound:
                await create_settled(self._store, self._path, encode_mark(mark))
                return
            except BadVersion:
                continue
        raise ConnectionLoss(f"{self._path} is being written by another process")
