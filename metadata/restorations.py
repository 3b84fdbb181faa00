"""Records that the metadata were restored from a backup (R1, R19).

Restored metadata lack the ledgers that were created after the backup, though bookies still hold
them. Whoever notices this records the range of their ids, so that no bookie deletes them, and
allocation continues above the range, so that no id is used twice. An operator decides for each such
ledger whether it is deleted, or which topic gets it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from magnetar.errors import AlreadyExists, BadVersion, ConnectionLoss, InvalidFrame, NotFound
from magnetar.ids import LedgerId
from metadata import paths
from metadata.cas import MAX_ATTEMPTS, create_settled, put_settled
from metadata.ledgers import LedgerRepository
from metadata.records import RecordReader, encode_record
from metadata.store import MetadataStore

ID_GAP: Final = 1 << 32
"""More ledgers than can have been created after the known ones."""


@dataclass(frozen=True, slots=True)
class Restoration:
    """Ledgers from `first` to before `end` may exist without metadata. Those that are open in the
    metadata may continue on bookies that the metadata does not contain."""

    first: LedgerId
    end: LedgerId
    noticed_ms: int

    def may_lack(self, ledger_id: LedgerId) -> bool:
        """Whether the ledger may have been created after the backup."""
        return self.first <= ledger_id < self.end


@dataclass(frozen=True, slots=True)
class RestorationsRecord:
    """All restorations so far, newest last."""

    restorations: tuple[Restoration, ...] = ()
    unknown_fields: Mapping[str, Any] = field(default_factory=dict, repr=False, hash=False)

    @property
    def end(self) -> LedgerId:
        """Every ledger from here on was created after the newest restoration."""
        return max((one.end for one in self.restorations), default=LedgerId(0))

    def may_lack(self, ledger_id: LedgerId) -> bool:
        """See `Restoration`."""
        return any(one.may_lack(ledger_id) for one in self.restorations)


def encode_restorations(record: RestorationsRecord) -> bytes:
    """The stored form."""
    return encode_record(
        {"restorations": [[one.first, one.end, one.noticed_ms] for one in record.restorations]},
        record.unknown_fields,
    )


def decode_restorations(value: bytes) -> RestorationsRecord:
    """Raises InvalidFrame, NotSupported."""
    reader = RecordReader("restorations", value)
    found = []
    for part in reader.items("restorations"):
        if not isinstance(part, list) or len(part) < 3 or not all(type(n) is int for n in part):
            raise InvalidFrame("a stored restoration of the metadata is malformed")
        found.append(Restoration(LedgerId(part[0]), LedgerId(part[1]), part[2]))
    return RestorationsRecord(tuple(found), reader.rest())


class Restorations:
    """Any call may raise ConnectionLoss or SessionExpired."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._ledgers = LedgerRepository(store)

    async def read(self) -> RestorationsRecord:
        """All restorations that were noticed."""
        try:
            return decode_restorations((await self._store.get(paths.RESTORATIONS)).value)
        except NotFound:
            return RestorationsRecord()

    async def note(self, first: LedgerId, seen: LedgerId, now_ms: int) -> RestorationsRecord:
        """Record that the metadata was set back: ledgers from `first` on may be missing, and the
        caller has seen ledgers below `seen`.

        The range is recorded before new ids skip it, so that a crash in between is noticed again. A
        recorded range beyond `seen` belongs to the same event.
        """
        for _ in range(MAX_ATTEMPTS):
            try:
                value, version = await self._stored()
                known = decode_restorations(value) if value else RestorationsRecord()
                if known.end > seen:
                    await self._ledgers.skip_to(known.end)
                    return known
                end = LedgerId(max(await self._ledgers.next_id(), seen) + ID_GAP)
                ranges = (*known.restorations, Restoration(first, end, now_ms))
                noted = replace(known, restorations=ranges)
                encoded = encode_restorations(noted)
                if value:
                    await put_settled(self._store, paths.RESTORATIONS, encoded, version)
                else:
                    await create_settled(self._store, paths.RESTORATIONS, encoded)
            except (AlreadyExists, BadVersion, NotFound):
                continue  # another bookie noticed too
            await self._ledgers.skip_to(end)
            return noted
        raise ConnectionLoss(
            "too many processes are recording at once that the metadata was set back"
        )

    async def _stored(self) -> tuple[bytes, int]:
        try:
            record = await self._store.get(paths.RESTORATIONS)
        except NotFound:
            return b"", 0
        return record.value, record.version
