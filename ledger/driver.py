"""Creates, opens, recovers and deletes ledgers.

This is the asyncio shell of the protocol cores. A process has one `LedgerStore`, which creates
writers (`ledger.writer_handle`) and readers.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable

from ledger.bookie_client import BookieClient
from ledger.distribution import QuorumCoverage
from ledger.fresh_id import FreshIds, ReservedId
from ledger.health import BookieHealth
from ledger.ledger_record import LedgerRecords
from ledger.limits import LedgerLimits
from ledger.placement import Placement
from ledger.quorum import Quorums
from ledger.range_reader import RangeReader
from ledger.recovery_attempt import RecoveryAttempt, log_abort
from ledger.wire import NEGATIVES, ReadLacRequest, ReadRequest, Status, StoredEntry
from ledger.writer import LedgerWriter
from ledger.writer_handle import LedgerWriterHandle
from magnetar.errors import (
    AlreadyExists,
    ConnectionLoss,
    EntryNotFound,
    EntryUnknown,
    LedgerNotFound,
    MetadataError,
    NotEnoughBookies,
    RecoveryAborted,
)
from magnetar.ids import BookieId, EntryId, LedgerId
from magnetar.runtime.clock import Clock
from metadata.bookie_marks import BookieMarks
from metadata.bookies import BookieDirectory, BookieRepository
from metadata.ledgers import (
    ADOPTED_PROPERTIES,
    STATE_PROPERTIES,
    Fragment,
    LedgerMetadata,
    LedgerRepository,
    LedgerState,
)
from metadata.restorations import Restorations
from metadata.store import SessionState
from metadata.unclaimed_ledgers import UnclaimedLedgers

__all__ = ["LedgerLimits", "LedgerStore", "LedgerWriterHandle", "ReadHandle"]


class ReadHandle:
    """Reads one ledger up to `last_entry`: the end of a closed ledger, or the LAC when an open one
    was opened."""

    def __init__(
        self,
        records: LedgerRecords,
        range_reader: RangeReader,
        metadata: LedgerMetadata,
        version: int,
        last_entry: EntryId,
    ) -> None:
        self._records = records
        self._range_reader = range_reader
        self._version = version
        self.metadata = metadata
        self.last_entry = last_entry

    @property
    def ledger_id(self) -> LedgerId:
        return self.metadata.ledger_id

    async def read(
        self, first_entry: EntryId, max_entries: int, max_bytes: int
    ) -> list[StoredEntry]:
        """Contiguous entries from `first_entry` on, at least one, within the limits. Raises
        EntryNotFound only for entries that certainly do not exist, otherwise EntryUnknown."""
        if first_entry > self.last_entry:
            raise self._beyond_end(first_entry)
        try:
            return await self._read(first_entry, max_entries, max_bytes)
        except (EntryUnknown, EntryNotFound):
            # Re-replication may have moved the copies since the record was read.
            if not await self._refreshed():
                raise
        return await self._read(first_entry, max_entries, max_bytes)

    async def _read(self, first: EntryId, max_entries: int, max_bytes: int) -> list[StoredEntry]:
        return await self._range_reader.read(
            self.metadata, first, self.last_entry, max_entries, max_bytes
        )

    async def _refreshed(self) -> bool:
        try:
            metadata, version = await self._records.repository.get(self.ledger_id)
        except MetadataError:
            return False
        if version == self._version:
            return False
        self.metadata, self._version = metadata, version
        return True

    def _beyond_end(self, entry_id: EntryId) -> EntryNotFound | EntryUnknown:
        if self.metadata.state is LedgerState.CLOSED:
            return EntryNotFound(f"ledger {self.ledger_id} ends at entry {self.last_entry}")
        return EntryUnknown(f"entry {entry_id} of ledger {self.ledger_id} is not confirmed")


class LedgerStore:
    """All ledgers, as seen by one process."""

    def __init__(
        self,
        ledgers: LedgerRepository,
        bookies: BookieDirectory,
        client: BookieClient,
        clock: Clock,
        random: random.Random,
        limits: LedgerLimits | None = None,
    ) -> None:
        self.limits = limits or LedgerLimits()
        self.clock = clock
        self.bookies = bookies
        self._client = client
        self._random = random
        self._placement = Placement(random)
        self._health = BookieHealth(bookies, clock, self.limits)
        self._records = LedgerRecords(ledgers, clock, self.limits)
        self.range_reader = RangeReader(client, self._health)
        self._fresh_ids = FreshIds(ledgers, client, clock)
        self._restorations = Restorations(ledgers.store)
        self._unclaimed = UnclaimedLedgers(ledgers.store)

    async def create(
        self,
        quorums: Quorums,
        properties: tuple[tuple[str, str], ...] = (),
        reserved: ReservedId | None = None,
    ) -> LedgerWriterHandle:
        """Create a ledger on the writable bookies, with a smaller ensemble if there are too few.
        Raises NotEnoughBookies below the ack quorum, ConnectionLoss, SessionExpired."""
        ledger_id = None
        if reserved is not None and reserved.connection == self._fresh_ids.connection:
            ledger_id = reserved.ledger_id
        metadata = await self._planned(quorums, properties, ledger_id)
        try:
            version = await self._records.repository.create(metadata)
        except AlreadyExists as error:
            # Repair may change the record between a lost response and the retry.
            raise ConnectionLoss(
                f"ledger {metadata.ledger_id} changed while it was created; create another"
            ) from error
        core = LedgerWriter(metadata, version, self._placement, self.limits.slow_bookie_bytes)
        return LedgerWriterHandle(
            core,
            self._client,
            self._records,
            self.range_reader,
            self._health,
            self.bookies,
            self.clock,
            self.limits,
        )

    async def reserve_id(self, quorums: Quorums) -> ReservedId:
        """An id that spares one `create` most of its round trips. Raises as `create`."""
        connection = self._fresh_ids.connection
        return ReservedId((await self._planned(quorums, ())).ledger_id, connection)

    async def _planned(
        self,
        quorums: Quorums,
        properties: tuple[tuple[str, str], ...],
        ledger_id: LedgerId | None = None,
    ) -> LedgerMetadata:
        """The record of a new ledger; None for the id: a new one."""
        state = properties == STATE_PROPERTIES
        writable = self._health.writable(state=state)
        try:
            fitted = quorums.fitted(len(writable))
        except NotEnoughBookies as error:
            if why := self.bookies.why_read_only():
                raise NotEnoughBookies(f"{error}; {why}") from None
            raise
        usable = self._health.usable(state=state)
        chosen = self._placement.extend((), usable, fitted.ensemble_size)
        if len(chosen) < fitted.ensemble_size:
            chosen += self._placement.extend(chosen, writable, fitted.ensemble_size - len(chosen))
        ensemble = tuple(one.bookie_id for one in chosen)
        if ledger_id is None:
            ledger_id = await self._fresh_ids.allocate(ensemble, fitted.ack_quorum)
        return LedgerMetadata(
            ledger_id=ledger_id,
            ensemble_size=fitted.ensemble_size,
            write_quorum=fitted.write_quorum,
            ack_quorum=fitted.ack_quorum,
            state=LedgerState.OPEN,
            fragments=(Fragment(EntryId(0), ensemble),),
            wanted_ensemble_size=quorums.ensemble_size,
            wanted_write_quorum=quorums.write_quorum,
            created_ms=self.clock.wall_ms(),
            properties=properties,
            creator_session=f"{self._records.repository.store.session_id:x}",
        )

    async def adopt(self, ledger_id: LedgerId, quorums: Quorums) -> ReadHandle:
        """Create metadata for a ledger that is newer than the restored metadata; all bookies are
        asked for it. An earlier, interrupted attempt may have created it already. Raises
        AlreadyExists for a ledger that was not adopted, NotEnoughBookies, RecoveryAborted."""
        planned = await self._planned(quorums, ADOPTED_PROPERTIES, ledger_id)
        try:
            await self._records.repository.create(planned)
        except AlreadyExists:
            if not await self._is_adopted(ledger_id):
                raise
        return await self.recover(ledger_id)

    async def _is_adopted(self, ledger_id: LedgerId) -> bool:
        try:
            metadata, _ = await self._records.repository.get(ledger_id)
        except LedgerNotFound:
            return False
        return metadata.properties == ADOPTED_PROPERTIES

    async def undo_adoption(self, ledger_id: LedgerId) -> None:
        """Undo what `adopt` did, if anything."""
        if await self._is_adopted(ledger_id):
            await self._records.repository.delete(ledger_id)

    async def inspect(self, ledger_id: LedgerId) -> tuple[int, bytes | None]:
        """For a ledger without metadata: how many entries the running bookies have, and the body of
        the first. Nothing is fenced."""
        names = [bookie.bookie_id for bookie in self.bookies.all()]
        ends = await asyncio.gather(
            *(self._client.read_lac(name, ReadLacRequest(ledger_id)) for name in names)
        )
        first = ReadRequest(ledger_id, EntryId(0), 1, 1, fence=False)
        for name in names:
            if entries := (await self._client.read(name, first)).entries:
                return max(reply.last_entry_id + 1 for reply in ends), bytes(entries[0].body)
        return 0, None

    async def open(self, ledger_id: LedgerId) -> ReadHandle:
        """Read without disturbing a writer (R15): an open ledger up to the LAC known now. Raises
        LedgerNotFound, EntryUnknown when too few bookies answer."""
        metadata, version = await self._records.repository.get(ledger_id)
        last_entry = metadata.last_entry
        if metadata.state is not LedgerState.CLOSED:
            last_entry = await self._confirmed(metadata)
        return ReadHandle(self._records, self.range_reader, metadata, version, last_entry)

    async def _confirmed(self, metadata: LedgerMetadata) -> EntryId:
        """The highest LAC, from so many bookies of the last ensemble that one which never had the
        ledger cannot make it look empty."""
        fragment = metadata.fragments[-1]
        request = ReadLacRequest(metadata.ledger_id)
        replies = await asyncio.gather(
            *(self._client.read_lac(bookie, request) for bookie in fragment.ensemble)
        )
        coverage = QuorumCoverage(
            Quorums(metadata.ensemble_size, metadata.write_quorum, metadata.ack_quorum)
        )
        confirmed = fragment.first_entry - 1
        for slot, reply in enumerate(replies):
            if reply.status is Status.OK:
                confirmed = max(confirmed, reply.last_add_confirmed)
            if reply.status is Status.OK or reply.status in NEGATIVES:
                coverage.add_response(slot)
        if not coverage.covered:
            raise EntryUnknown(
                "too few bookies answered to know the last confirmed entry of ledger"
                f" {metadata.ledger_id}"
            )
        return EntryId(confirmed)

    async def recover(self, ledger_id: LedgerId) -> ReadHandle:
        """Fence the ledger, find its end, and close it (R8-R14). This ends its writer, so only a
        new owner may do it. Raises RecoveryAborted when the end stayed uncertain, LedgerNotFound,
        SessionExpired."""
        for attempt in range(1, self.limits.recovery_attempts + 1):
            run = RecoveryAttempt(
                self._client, self._records, self._health, self._placement, self._bookies_to_search
            )
            try:
                metadata, version = await run.run(ledger_id)
            except RecoveryAborted as error:
                log_abort(ledger_id, error)
                if attempt == self.limits.recovery_attempts:
                    raise
                pause_s = self.limits.recovery_retry_s * attempt * (1 + self._random.random())
                await self.clock.sleep(pause_s)
            else:
                return ReadHandle(
                    self._records, self.range_reader, metadata, version, metadata.last_entry
                )
        raise RecoveryAborted(f"ledger {ledger_id}: no attempts are allowed")

    async def _bookies_to_search(self, metadata: LedgerMetadata) -> tuple[BookieId, ...]:
        """All bookies if the metadata was set back after the ledger was created, because the ledger
        may have later ensembles that the metadata has forgotten. Otherwise none."""
        if metadata.ledger_id >= (await self._restorations.read()).end:
            return ()
        store = self._records.repository.store
        to_search = {bookie.bookie_id for bookie in self.bookies.all()}
        to_search.update(metadata.fragments[-1].ensemble)
        for name in await BookieRepository(store).known():
            mark = None if name in to_search else await BookieMarks(store, name).read()
            # A bookie that was last seen before the ledger was created never had it.
            if mark is None or not 0 < mark.next_ledger <= metadata.ledger_id:
                to_search.add(name)
        return tuple(sorted(to_search))

    async def delete(self, ledger_id: LedgerId) -> None:
        """Delete the ledger; its bookies free the space. It may be absent already."""
        if (await self._restorations.read()).may_lack(ledger_id):
            await self._unclaimed.give_up(ledger_id)  # else bookies keep it for an operator
        await self._records.repository.delete(ledger_id)

    async def exists(self, ledger_id: LedgerId) -> bool:
        """Whether the ledger exists, with certainty, or raises."""
        try:
            await self._records.repository.get(ledger_id)
        except LedgerNotFound:
            return False
        return True

    def on_bookies_changed(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call back when a bookie appears, disappears or changes; returns a function that cancels
        this."""
        return self.bookies.on_change(callback)

    @property
    def metadata_available(self) -> bool:
        """False while a request to the metadata service would probably wait."""
        store = self._records.repository.store
        return store.state is SessionState.CONNECTED and not store.silence_s()

    @property
    def writable_bookies(self) -> int:
        """How many bookies accept new entries."""
        return len(self.bookies.writable())
