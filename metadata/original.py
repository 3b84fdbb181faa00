"""What a cluster knows about its original, the cluster from whose backup it was restored (O10)."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final

from magnetar.errors import AlreadyExists, BadVersion, ConnectionLoss, NotFound
from magnetar.ids import LedgerId
from metadata import paths
from metadata.cas import MAX_ATTEMPTS, create_settled, put_settled
from metadata.records import Json, RecordReader, encode_record
from metadata.store import MetadataStore, child_names

PAGE_LEDGERS: Final = 10_000
WHOLE: Final = -1
"""Stands for the number of entries of a ledger that was closed in the backup."""
_PAGES: Final = f"{paths.ORIGINAL}/restored"
_DECIDED: Final = f"{paths.ORIGINAL}/decided"


@dataclass(frozen=True, slots=True)
class Original:
    """The series and the moment of the backup that was restored."""

    series: str
    moment_ms: int
    pages: int = 0
    taken: tuple[str, ...] = ()
    """The original's generations whose objects the generation `taken_by` has taken over (O6)."""
    taken_by: str = ""
    unknown_fields: Mapping[str, Any] = field(default_factory=dict, repr=False, hash=False)

    @property
    def cluster_id(self) -> str:
        return self.series.partition("-")[0]

    def taken_over_by(self, generation: str) -> tuple[str, ...]:
        """A later restore does not inherit a takeover."""
        return self.taken if self.taken_by == generation else ()


def encode_original(original: Original) -> bytes:
    fields: dict[str, Json] = {
        "series": original.series,
        "moment_ms": original.moment_ms,
        "pages": original.pages,
        "taken": [*original.taken],
        "taken_by": original.taken_by,
    }
    return encode_record(fields, original.unknown_fields)


def decode_original(value: bytes) -> Original:
    """Raises InvalidFrame if the record is malformed, and NotSupported if its format is newer."""
    reader = RecordReader("original", value)
    return Original(
        series=reader.text("series"),
        moment_ms=reader.number("moment_ms"),
        pages=reader.number("pages"),
        taken=reader.texts("taken"),
        taken_by=reader.text("taken_by"),
        unknown_fields=reader.rest(),
    )


class OriginalRepository:
    """Stores the records about the original. Calls raise MetadataError."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def read(self) -> Original | None:
        """Return the record, or None if no restore of a backup has written one."""
        try:
            return decode_original((await self._store.get(paths.ORIGINAL)).value)
        except NotFound:
            return None

    async def write(self, series: str, moment_ms: int, entries: Mapping[LedgerId, int]) -> None:
        """Record a restore, and how many entries it has of each log ledger. It can be repeated."""
        ledger_ids = sorted(entries)
        starts = range(0, len(ledger_ids), PAGE_LEDGERS)
        await self._put(paths.ORIGINAL, encode_original(Original(series, moment_ms, len(starts))))
        for number, start in enumerate(starts):
            page = ledger_ids[start : start + PAGE_LEDGERS]
            counts: list[Json] = [entries[ledger_id] for ledger_id in page]
            await self._put(
                f"{_PAGES}/{number}", encode_record({"ids": [*page], "entries": counts})
            )

    async def restored_entries(self, original: Original) -> dict[int, int]:
        """Return the numbers of entries that `write` has recorded."""
        entries: dict[int, int] = {}
        for number in range(original.pages):
            page = await self._store.get(f"{_PAGES}/{number}")
            reader = RecordReader("restored ledgers", page.value)
            entries.update(zip(reader.numbers("ids"), reader.numbers("entries"), strict=True))
        return entries

    async def decide(self, ledger_id: LedgerId) -> None:
        """Record that an operator has adopted or dropped a ledger of the original."""
        with suppress(AlreadyExists):
            await create_settled(self._store, f"{_DECIDED}/{ledger_id & 0xFF:02x}/{ledger_id}", b"")

    async def decided(self) -> set[int]:
        """Return the ledgers that were adopted or dropped."""
        found: set[int] = set()
        for bucket in await child_names(self._store, _DECIDED):
            found.update(map(int, await child_names(self._store, f"{_DECIDED}/{bucket}")))
        return found

    async def take_over(self, generations: Sequence[str], own: str) -> None:
        """Let the generation `own` delete the objects of these generations of the original."""
        for _ in range(MAX_ATTEMPTS):
            found = await self._store.get(paths.ORIGINAL)
            original = decode_original(found.value)
            taken = tuple(sorted({*original.taken_over_by(own), *generations}))
            value = encode_original(replace(original, taken=taken, taken_by=own))
            with suppress(BadVersion):
                await put_settled(self._store, paths.ORIGINAL, value, found.version)
                return
        raise ConnectionLoss(f"cannot write {paths.ORIGINAL}: too many concurrent writers")

    async def _put(self, path: str, value: bytes) -> None:
        try:
            await create_settled(self._store, path, value)
        except AlreadyExists:
            await put_settled(self._store, path, value, (await self._store.get(path)).version)
