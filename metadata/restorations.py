"""Records that the metadata was restored from a backup (R1, R19).

Restored metadata lacks the ledgers that were created after the backup, although bookies still hold
these ledgers. When a process notices the restore, it records the range of possibly missing ledger
ids. Bookies then keep the ledgers in that range. New ledgers get ids above the range, so that no id
is used twice. An operator later deletes each missing ledger, or assigns it to a topic.
"""

from dataclasses import dataclass, field, replace
from typing import Annotated, Final

from magnetar.concurrency.shared_calls import SharedCalls
from magnetar.errors import AlreadyExists, BadVersion, ConnectionLoss, NotFound
from magnetar.ids import LedgerId
from metadata import paths
from metadata.cas import MAX_ATTEMPTS, create_settled, put_settled
from metadata.declarations import AsArray, UnknownFields
from metadata.ledgers import LedgerRepository
from metadata.levels import FIRST_LEVEL, LEVEL
from metadata.records import RecordCodec
from metadata.store import MetadataStore

IDS_PER_MS: Final = 1_000
"""Far more ledgers than a cluster can create. Ids still fit into a JavaScript number."""
FIRST_CLOCK_ID: Final = 10**15
"""A ledger id counter of this size was set by the clock, and keeps following it."""
ID_GAP: Final = 1 << 32
"""More ledgers than can have been created since a backup."""
CLOCK_ID_GAP: Final = 1 << 16
"""More ledgers than can have been created since a bookie last saw the counter."""
RECENT_IDS_S: Final = 30.0
"""A restore also keeps the ledgers whose ids were allocated this long before its backup.

Brokers allocate ids and create ledgers in advance, but use them well within this time.
"""


def first_id_after_restore(seen: int, now_ms: int) -> LedgerId:
    """Return an id above all that were used, of which those below `seen` are known.

    The result must not be far ahead of the clock. After a restore that no server notices, the clock
    alone keeps ids from repeating.
    """
    gap = CLOCK_ID_GAP if seen >= FIRST_CLOCK_ID else ID_GAP
    return LedgerId(max(seen + gap, now_ms * IDS_PER_MS))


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
    level: int = FIRST_LEVEL
    """The format level of the process that noticed it. Releases before 0.4 do not record it."""

    def may_lack(self, ledger_id: LedgerId) -> bool:
        """Return whether the restore may have lost the ledger's record, because the ledger may be
        newer than the backup.
        """
        return self.first <= ledger_id < self.end


@dataclass(frozen=True, slots=True)
class RestorationsRecord:
    """Every restore of the metadata from a backup so far, newest last."""

    restorations: tuple[Annotated[Restoration, AsArray(is_open=True, sparse_last=True)], ...] = ()
    unknown_fields: UnknownFields = field(default_factory=dict, repr=False, hash=False)

    @property
    def end(self) -> LedgerId:
        """The first id for ledgers created after the latest metadata restore.

        Any ledger that lost its record in the restore has a lower id.
        """
        return max((restoration.end for restoration in self.restorations), default=LedgerId(0))

    @property
    def last_noticed_ms(self) -> int:
        """The time of the latest metadata restore, or 0."""
        return self.restorations[-1].noticed_ms if self.restorations else 0

    def may_lack(self, ledger_id: LedgerId) -> bool:
        """Return whether any restore may have lost the ledger's record."""
        return any(restoration.may_lack(ledger_id) for restoration in self.restorations)


_RESTORATIONS: Final = RecordCodec("restorations", RestorationsRecord)
encode_restorations: Final = _RESTORATIONS.encode
decode_restorations: Final = _RESTORATIONS.decode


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
        than every ledger id that the caller knows. The method advances the ledger id counter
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
                end = first_id_after_restore(max(await self._ledgers.next_id(), seen), now_ms)
                ranges = (*known.restorations, Restoration(first, end, now_ms, LEVEL))
                noted = replace(known, restorations=ranges)
                encoded = encode_restorations(noted)
                if value:
                    await put_settled(self._store, paths.RESTORATIONS, encoded, version)
                else:
                    await create_settled(self._store, paths.RESTORATIONS, encoded)
            except AlreadyExists, BadVersion, NotFound:
                continue  # another bookie noticed too
            # The counter moves last: a crash before this line leaves it too low, so the restore is
            # detected again.
            await self._ledgers.skip_to(end)
            return noted
        raise ConnectionLoss(
            "cannot record that the metadata was restored: too many concurrent writers"
        )

    async def note_whole(self, now_ms: int) -> RestorationsRecord:
        """Record that the metadata and the bookies were restored together. No server may run."""
        known = await self.read()
        next_id = max(await self._ledgers.next_id(), known.end)
        return await self.note(next_id, next_id, now_ms)

    async def _stored(self) -> tuple[bytes, int]:
        try:
            record = await self._store.get(paths.RESTORATIONS)
        except NotFound:
            return b"", 0
        return record.value, record.version
