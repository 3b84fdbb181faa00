"""Records that the metadata was restored from a backup (R1, R19).

Restored metadata lacks the ledgers that were created after the backup, although bookies still hold
these ledgers. When a process notices the restore, it records the range of possibly missing ledger
ids. Bookies then keep the ledgers in that range. New ledgers get ids above the range, so that no id
is used twice. An operator later deletes each missing ledger, or assigns it to a topic.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from magnetar.concurrency.shared_calls import SharedCalls
from magnetar.errors import AlreadyExists, BadVersion, ConnectionLoss, InvalidFrame, NotFound
from magnetar.ids import LedgerId
from metadata import paths
from metadata.cas import MAX_ATTEMPTS, create_settled, put_settled
from metadata.ledgers import LedgerRepository
from metadata.records import RecordReader, encode_record
from metadata.store import MetadataStore

ID_GAP: Final = 1 << 32
"""The number of ledger ids that are skipped after a metadata restore.

The gap is larger than the number of ledgers that can have been created since the backup, so no id
is used twice.
"""


@dataclass(frozen=True, slots=True)
class Restoration:
    """One restore of the metadata from a backup.

    Ledgers with `first` <= id < `end` may exist on bookies without a metadata record.

    Older ledgers can be affected too, if they were open during the backup. Their ensembles may have
    changed afterwards, so the restored records may not list all their bookies.
    """

    first: LedgerId
    end: LedgerId
    noticed_ms: int

    def may_lack(self, ledger_id: LedgerId) -> bool:
        """Return whether the restore may have lost the ledger's record, because the ledger may be
        newer than the backup.
        """
        return self.first <= ledger_id < self.end


@dataclass(frozen=True, slots=True)
class RestorationsRecord:
    """Every restore of the metadata from a backup so far, newest last."""

    restorations: tuple[Restoration, ...] = ()
    unknown_fields: Mapping[str, Any] = field(default_factory=dict, repr=False, hash=False)

    @property
    def end(self) -> LedgerId:
        """The first id for ledgers created after the latest metadata restore.

        Any ledger that lost its record in the restore has a lower id.
        """
        return max((one.end for one in self.restorations), default=LedgerId(0))

    @property
    def last_noticed_ms(self) -> int:
        """The time of the latest metadata restore, or 0."""
        return self.restorations[-1].noticed_ms if self.restorations else 0

    def first_id_after(self, time_ms: int) -> int:
        """Return the `end` of the first restore since this time, or 0 if there was none."""
        return next((one.end for one in self.restorations if one.noticed_ms >= time_ms), 0)

    def may_lack(self, ledger_id: LedgerId) -> bool:
        """Return whether any restore may have lost the ledger's record."""
        return any(one.may_lack(ledger_id) for one in self.restorations)


def encode_restorations(record: RestorationsRecord) -> bytes:
    return encode_record(
        {"restorations": [[one.first, one.end, one.noticed_ms] for one in record.restorations]},
        record.unknown_fields,
    )


def decode_restorations(value: bytes) -> RestorationsRecord:
    """Decode the record of restorations.

    Raises InvalidFrame if it is malformed, and NotSupported if its format is newer.
    """
    reader = RecordReader("restorations", value)
    found = []
    for part in reader.items("restorations"):
        if not isinstance(part, list) or len(part) < 3 or not all(type(n) is int for n in part):
            raise InvalidFrame("malformed entry in the stored restorations record")
        found.append(Restoration(LedgerId(part[0]), LedgerId(part[1]), part[2]))
    return RestorationsRecord(tuple(found), reader.rest())


class Restorations:
    """Stores the record of restorations. Any call may raise ConnectionLoss or SessionExpired."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._ledgers = LedgerRepository(store)
        self._reads: SharedCalls[None, RestorationsRecord] = SharedCalls()

    async def read(self) -> RestorationsRecord:
        """Return all restorations that have been recorded."""
        try:
            return decode_restorations((await self._store.get(paths.RESTORATIONS)).value)
        except NotFound:
            return RestorationsRecord()

    async def read_shared(self) -> RestorationsRecord:
        """Like `read`, but concurrent callers share a request that starts after their call."""
        return await self._reads.join_next(None, self.read)

    async def note(self, first: LedgerId, seen: LedgerId, now_ms: int) -> RestorationsRecord:
        """Record that the metadata was restored from a backup, and return the updated record.

        Ledgers with ids from `first` upwards may have lost their records. `seen` must be higher
        than every ledger id that the caller knows. The method advances the ledger id counter far
        beyond `seen`, so that no id is used twice. If another process has already recorded the same
        restore, it is not recorded again.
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
            # The counter moves last: a crash before this line leaves it too low, so the restore is
            # detected again.
            await self._ledgers.skip_to(end)
            return noted
        raise ConnectionLoss(
            "cannot record that the metadata was restored: too many concurrent writers"
        )

    async def _stored(self) -> tuple[bytes, int]:
        try:
            record = await self._store.get(paths.RESTORATIONS)
        except NotFound:
            return b"", 0
        return record.value, record.version
