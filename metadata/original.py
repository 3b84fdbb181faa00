"""What a cluster knows about its original, the cluster from whose backup it was restored (O10)."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from magnetar.errors import AlreadyExists, BadVersion, ConnectionLoss, NotFound
from magnetar.ids import LedgerId
from metadata import paths
from metadata.cas import MAX_ATTEMPTS, create_settled, put_settled
from metadata.declarations import UnknownFields
from metadata.records import RecordCodec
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
    unknown_fields: UnknownFields = field(default_factory=dict, repr=False, hash=False)

    @property
    def cluster_id(self) -> str:
        return self.series.partition("-")[0]

    def taken_over_by(self, generation: str) -> tuple[str, ...]:
        """A later restore does not inherit a takeover."""
        return self.taken if self.taken_by == generation else ()


_ORIGINAL: Final = RecordCodec("original", Original)
encode_original: Final = _ORIGINAL.encode
decode_original: Final = _ORIGINAL.decode


@dataclass(frozen=True, slots=True)
class _Page:
    ids: tuple[int, ...]
    entries: tuple[int, ...]


_PAGE: Final = RecordCodec("restored ledgers", _Page)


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
            counts = tuple(entries[ledger_id] for ledger_id in page)
            await self._put(f"{_PAGES}/{number}", _PAGE.encode(_Page(tuple(page), counts)))

    async def restored_entries(self, original: Original) -> dict[int, int]:
        """Return the numbers of entries that `write` has recorded."""
        entries: dict[int, int] = {}
        for number in range(original.pages):
            page = _PAGE.decode((await self._store.get(f"{_PAGES}/{number}")).value)
            entries.update(zip(page.ids, page.entries, strict=True))
        return entries

    async def decide(self, ledger_id: LedgerId) -> None:
        """Record that an operator has adopted or dropped a ledger of the original."""
        with suppress(AlreadyExists):
            await create_settled(self._store, f"{_DECIDED}/{ledger_id & 0xFF:02x}/{ledger_id}", b"")

    async def decided(self) -> set[int]:
        """Return the ledgers that were adopted or dropped."""
        ledger_ids: set[int] = set()
        for bucket in await child_names(self._store, _DECIDED):
            ledger_ids.update(map(int, await child_names(self._store, f"{_DECIDED}/{bucket}")))
        return ledger_ids

    async def take_over(self, generations: Sequence[str], own: str) -> None:
        """Let the generation `own` delete the objects of these generations of the original."""
        for _ in range(MAX_ATTEMPTS):
            node = await self._store.get(paths.ORIGINAL)
            original = decode_original(node.value)
            taken = tuple(sorted({*original.taken_over_by(own), *generations}))
            value = encode_original(replace(original, taken=taken, taken_by=own))
            with suppress(BadVersion):
                await put_settled(self._store, paths.ORIGINAL, value, node.version)
                return
        raise ConnectionLoss(f"cannot write {paths.ORIGINAL}: too many concurrent writers")

    async def _put(self, path: str, value: bytes) -> None:
        try:
            await create_settled(self._store, path, value)
        except AlreadyExists:
            await put_settled(self._store, path, value, (await self._store.get(path)).version)
