"""Marks: how far the log of each bookie is synced, written by the bookie every second (R17).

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
    """The end of the last synced commit.

    File numbers grow and are never reused, so a later mark is greater. No ledger from `next_ledger`
    on existed yet, as far as the bookie knew.
    """

    file: int
    offset: int
    next_ledger: int = 0
    unknown_fields: Mapping[str, Any] = field(
        default_factory=dict, repr=False, hash=False, compare=False
    )


def encode_mark(mark: BookieMark) -> bytes:
    """The stored form."""
    fields: dict[str, Json] = {"file": mark.file, "offset": mark.offset}
    if mark.next_ledger:
        fields["next_ledger"] = mark.next_ledger
    return encode_record(fields, mark.unknown_fields)


def decode_mark(value: bytes) -> BookieMark:
    """Raises InvalidFrame, NotSupported."""
    reader = RecordReader("bookie mark", value)
    return BookieMark(
        reader.number("file"),
        reader.number("offset"),
        reader.number("next_ledger", 0),
        reader.rest(),
    )


class BookieMarks:
    """The mark of one bookie. Only this bookie writes it."""

    def __init__(self, store: MetadataStore, bookie_id: BookieId) -> None:
        self._store = store
        self._path = paths.bookie_mark(bookie_id)

    async def read(self) -> BookieMark | None:
        """None: this bookie never wrote one, like those of release 0.1.0."""
        try:
            return decode_mark((await self._store.get(self._path)).value)
        except NotFound:
            return None

    async def is_current(self, mark: BookieMark | None, next_ledger: int) -> bool:
        """Whether this is the current content of the metadata. A write determines it, because a
        read may come from a replica that lags behind without noticing. Raises ConnectionLoss,
        SessionExpired."""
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
        """Write a mark; it never decreases. Raises ConnectionLoss, SessionExpired."""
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
