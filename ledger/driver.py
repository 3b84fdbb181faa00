"""Creates, opens, recovers and deletes ledgers.

This is the asyncio layer around the protocol's state machines. A process has one `LedgerStore`,
which creates writers (`ledger.writer_handle`) and readers.
"""

import asyncio
import random
from collections.abc import AsyncIterable, Awaitable, Callable, Sequence
from copy import copy
from dataclasses import replace
from typing import Final, NamedTuple

from ledger.bookie_client import BookieClient
from ledger.copy_sender import CopySender
from ledger.distribution import QuorumCoverage
from ledger.erasure_call import EraseReply
from ledger.fresh_id import RESERVED_S, FreshIds, ReservedId
from ledger.health import BookieHealth
from ledger.ledger_record import LedgerRecords
from ledger.limits import LedgerLimits
from ledger.load_admission import current_load
from ledger.open_writers import OpenWriters
from ledger.outbox import Outbox
from ledger.placement import Placement
from ledger.quorum import Quorums
from ledger.range_reader import RangeReader
from ledger.recovery_attempt import RecoveryAttempt, log_abort
from ledger.whole_writer import WholeWriter
from ledger.wire import NEGATIVES, LedgerEntry, ReadLacRequest, ReadRequest, Status
from ledger.writer import LedgerWriter
from ledger.writer_handle import LedgerWriterHandle
from magnetar.concurrency.together import for_each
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
from metadata.backups import DeferredLedgers, is_backup_running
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

DELETIONS_AT_ONCE: Final = 32
"""Concurrent deletions share their reads of the backup's lock and of the restorations."""
SPREAD_INTERVAL_S: Final = 0.05
"""The minimum time between two rollovers of a process that only serve to use new bookies."""

__all__ = ["LedgerLimits", "LedgerStore", "LedgerWriterHandle", "ReadHandle"]


class ReadHandle:
    """Reads one ledger, up to the entry id `last_entry`.

    For a closed ledger, `last_entry` is its final entry. For an open ledger, it is the last add
    confirmed (LAC) at the time the handle was created.
    """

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
    ) -> list[LedgerEntry]:
        """Return consecutive entries, starting at `first_entry`.

        The result respects `max_entries` and `max_bytes`, but always has at least one entry. Raises
        EntryNotFound if the first entry certainly does not exist, and EntryUnknown for other
        failures.
        """
        if first_entry > self.last_entry:
            raise self._beyond_end(first_entry)
        try:
            return await self._read(first_entry, max_entries, max_bytes)
        except EntryUnknown, EntryNotFound:
            # Re-replication may have moved the entries since the metadata was read.
            if not await self._refreshed():
                raise
        return await self._read(first_entry, max_entries, max_bytes)

    async def _read(self, first: EntryId, max_entries: int, max_bytes: int) -> list[LedgerEntry]:
        entries = await self._range_reader.read(
            self.metadata, first, self.last_entry, max_entries, max_bytes
        )
        if (load := current_load()) is not None:
            await load.count_read(len(entries), sum([len(entry.body) for entry in entries]))
        return entries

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
            return EntryNotFound(
                f"entry {entry_id} does not exist: ledger {self.ledger_id} ends at entry"
                f" {self.last_entry}"
            )
        return EntryUnknown(f"entry {entry_id} of ledger {self.ledger_id} is not confirmed")


class CreatedLedger(NamedTuple):
    """A new ledger that has no writer yet. `connection` is that of `FreshIds` at its creation."""

    metadata: LedgerMetadata
    version: int
    connection: int


BeforeRetry = Callable[[], Awaitable[None]]


class LedgerStore:
    """The entry point for ledger operations, like BookKeeper's client object."""

    def __init__(
        self,
        ledgers: LedgerRepository,
        bookies: BookieDirectory,
        client: BookieClient,
        clock: Clock,
        random: random.Random,
        limits: LedgerLimits | None = None,
        *,
        ids_follow_clock: bool = False,
    ) -> None:
        self.limits = limits or LedgerLimits()
        self.clock = clock
        self.bookies = bookies
        self.metadata = ledgers.store
        self._client = client
        self._random = random
        self._placement = Placement(random)
        # Topics create both kinds of ledger in turns. With one round-robin order, all ledgers of
        # messages would begin at every second bookie.
        self._state_placement = copy(self._placement)
        self._next_spread_s = clock.monotonic_s()
        self._health = BookieHealth(bookies, clock, self.limits)
        self._records = LedgerRecords(ledgers, clock, self.limits)
        self.range_reader = RangeReader(client, clock, self.limits)
        self.fresh_ids = FreshIds(ledgers, client, clock, follows_clock=ids_follow_clock)
        self._restorations = Restorations(ledgers.store)
        self._unclaimed = UnclaimedLedgers(ledgers.store)
        self._deferred = DeferredLedgers(ledgers.store)
        copies = CopySender(client, bookies, clock, self.limits)
        self.writers = OpenWriters(on_pause=copies.send_collected)
        self.outbox = Outbox(copies, self.writers, clock)

    async def create(
        self,
        quorums: Quorums,
        properties: tuple[tuple[str, str], ...] = (),
        reserved: ReservedId | None = None,
        stripe_entries: int = 1,
    ) -> LedgerWriterHandle:
        """Create a ledger. If too few bookies are writable, use a smaller ensemble than requested.

        `stripe_entries` applies only to a striped ledger, and once all servers can read it.

        Raises NotEnoughBookies if the writable bookies cannot form an ack quorum. Also raises
        ConnectionLoss and SessionExpired.
        """
        return self.writer_of(
            await self.create_record(quorums, properties, reserved, stripe_entries)
        )

    async def create_record(
        self,
        quorums: Quorums,
        properties: tuple[tuple[str, str], ...] = (),
        reserved: ReservedId | None = None,
        stripe_entries: int = 1,
    ) -> CreatedLedger:
        """Like `create`, but leave it to `writer_of` to start the writer."""
        connection = self.fresh_ids.connection
        ledger_id = None
        is_current = reserved is not None and reserved.connection == connection
        if reserved is not None and is_current and self.clock.monotonic_s() < reserved.expires_s:
            ledger_id = reserved.ledger_id
        metadata = await self._planned(quorums, properties, ledger_id)
        if metadata.is_striped:
            metadata = replace(metadata, stripe_entries=stripe_entries)
        try:
            version = await self._records.repository.create(metadata)
        except AlreadyExists as error:
            # Repair may change the record between a lost response and the retry.
            raise ConnectionLoss(
                f"the metadata of ledger {metadata.ledger_id} changed while it was being created;"
                " create another ledger"
            ) from error
        return CreatedLedger(metadata, version, connection)

    def is_usable(self, created: CreatedLedger) -> bool:
        """Return whether a ledger is as good as one that is created now."""
        usable = {one.bookie_id for one in self._health.usable(state=created.metadata.is_state)}
        is_current = created.connection == self.fresh_ids.connection
        return is_current and created.metadata.bookies <= usable

    async def delete_unused(self, created: CreatedLedger) -> None:
        """Delete a ledger that never had a writer. Raises LedgerNotFound or MetadataError."""
        found, _ = await self._records.repository.get(created.metadata.ledger_id)
        # Restored metadata may have given its id to another ledger.
        if found.created_ms == created.metadata.created_ms:
            await self.delete(found.ledger_id)

    def writer_of(self, created: CreatedLedger) -> LedgerWriterHandle:
        """Start the one writer of a new ledger (R2)."""
        core = LedgerWriter(
            created.metadata, created.version, self._placement, self.limits.slow_bookie_bytes
        )
        return LedgerWriterHandle(
            core=core,
            client=self._client,
            records=self._records,
            range_reader=self.range_reader,
            health=self._health,
            directory=self.bookies,
            clock=self.clock,
            limits=self.limits,
            writers=self.writers,
            outbox=self.outbox,
        )

    async def write_whole(
        self,
        ledger_id: LedgerId,
        quorums: Quorums,
        properties: tuple[tuple[str, str], ...],
        entries: AsyncIterable[Sequence[bytes]],
    ) -> None:
        """Store a closed ledger from a backup. After an error, the call can be repeated."""
        unstriped = Quorums(quorums.write_quorum, quorums.write_quorum, quorums.ack_quorum)
        await WholeWriter(
            planned=await self._planned(unstriped, properties, ledger_id),
            records=self._records.repository,
            client=self._client,
            bookies=self.bookies,
            health=self._health,
            clock=self.clock,
            limits=self.limits,
        ).write(entries)

    async def reserve_id(self, quorums: Quorums) -> ReservedId:
        """Allocate a ledger id in advance, so that a later `create` needs fewer round trips.

        Raises the same errors as `create`.
        """
        connection = self.fresh_ids.connection
        planned = await self._planned(quorums, (), takes_turn=False)
        return ReservedId(planned.ledger_id, connection, self.clock.monotonic_s() + RESERVED_S)

    async def _planned(
        self,
        quorums: Quorums,
        properties: tuple[tuple[str, str], ...],
        ledger_id: LedgerId | None = None,
        *,
        takes_turn: bool = True,
    ) -> LedgerMetadata:
        """Choose an ensemble and return the metadata for a new ledger.

        A new id is allocated if `ledger_id` is None. Without `takes_turn`, the round-robin order
        of the bookies does not advance.
        """
        state = properties == STATE_PROPERTIES
        writable = self._health.writable(state=state)
        try:
            fitted = quorums.fitted(len(writable))
        except NotEnoughBookies as error:
            if why := self.bookies.why_read_only():
                raise NotEnoughBookies(f"{error}; {why}") from None
            raise
        usable = self._health.usable(state=state)
        placement = self._state_placement if state else self._placement
        if not takes_turn:
            placement = copy(placement)
        chosen = placement.extend((), usable, fitted.ensemble_size)
        if len(chosen) < fitted.ensemble_size:
            chosen += placement.extend(chosen, writable, fitted.ensemble_size - len(chosen))
        ensemble = tuple(one.bookie_id for one in chosen)
        if ledger_id is None:
            ledger_id = await self.fresh_ids.allocate(ensemble, fitted.ack_quorum)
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
        """Recreate a ledger's lost metadata, and recover the ledger.

        Use this after the metadata store was restored from a backup older than the ledger. Recovery
        searches all bookies for the entries. The call can be repeated after an interruption.

        Raises NotEnoughBookies or RecoveryAborted. Raises AlreadyExists if the ledger has metadata
        that this method did not create.
        """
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
        """Delete the ledger's metadata if `adopt` created it."""
        if await self._is_adopted(ledger_id):
            await self._records.repository.delete(ledger_id)

    async def inspect(self, ledger_id: LedgerId) -> tuple[int, bytes | None]:
        """Return the entry count and the first entry's body of a ledger whose metadata is lost.

        This queries all running bookies and does not fence the ledger.
        """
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
        """Open a ledger for reading, without fencing its writer (R15).

        An open ledger is readable up to its current LAC. Raises LedgerNotFound, or EntryUnknown if
        too few bookies respond.
        """
        return await self._open(ledger_id, past_lac=False)

    async def preview(self, ledger_id: LedgerId) -> ReadHandle:
        """Like `open`, but up to the highest entry on any bookie. Use it only for reports.

        This includes what a dead writer confirmed last, but also entries that a recovery may drop.
        An entry after the LAC can be missing, and reading it then raises EntryNotFound.
        """
        return await self._open(ledger_id, past_lac=True)

    async def _open(self, ledger_id: LedgerId, *, past_lac: bool) -> ReadHandle:
        metadata, version = await self._records.repository.get(ledger_id)
        last_entry = metadata.last_entry
        if metadata.state is not LedgerState.CLOSED:
            last_entry = await self._confirmed(metadata, past_lac)
        return ReadHandle(self._records, self.range_reader, metadata, version, last_entry)

    async def _confirmed(self, metadata: LedgerMetadata, past_lac: bool) -> EntryId:
        """Return the highest LAC, or entry, that the bookies of the last ensemble report.

        Enough bookies of every write set must respond, or this raises EntryUnknown. With fewer
        responses, a bookie that missed all adds could make the ledger look empty.
        """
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
                if past_lac:
                    confirmed = max(confirmed, reply.last_entry_id)
            if reply.status is Status.OK or reply.status in NEGATIVES:
                coverage.add_response(slot)
        if not coverage.covered:
            raise EntryUnknown(
                f"cannot determine the last confirmed entry of ledger {metadata.ledger_id}: too"
                " few bookies responded"
            )
        return EntryId(confirmed)

    async def recover(
        self, ledger_id: LedgerId, before_retry: BeforeRetry | None = None
    ) -> ReadHandle:
        """Fence the ledger, find its last entry, and close the ledger (R8-R14).

        Fencing stops the ledger's writer, so only a new owner may call this method. Raises
        RecoveryAborted if the last entry cannot be determined. Also raises LedgerNotFound and
        SessionExpired.

        Each attempt aborts any concurrent recovery, so `before_retry` should raise if the caller is
        no longer the owner.
        """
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
                if before_retry is not None:
                    await before_retry()
            else:
                return ReadHandle(
                    self._records, self.range_reader, metadata, version, metadata.last_entry
                )
        raise RecoveryAborted(
            f"cannot recover ledger {ledger_id}: the setting recovery_attempts is 0"
        )

    async def _bookies_to_search(self, metadata: LedgerMetadata) -> tuple[BookieId, ...]:
        """Return the bookies that recovery must search in addition to the ledger's ensemble.

        The result is normally empty. If the metadata was restored from a backup, it may lack the
        ledger's later ensembles. The result is then every bookie that may have the ledger.
        """
        restorations = await self._restorations.read_shared()
        if metadata.ledger_id >= restorations.end:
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
        """Delete the ledger if it exists, or during a backup, list it for `delete_deferred` (B2).

        Its bookies free the space later.
        """
        if await is_backup_running(self._records.repository.store):
            await self._deferred.add(ledger_id)
        else:
            await self._delete(ledger_id)

    async def delete_deferred(self) -> None:
        """Delete the ledgers that have waited for a backup, unless one is running."""

        async def delete(ledger_id: LedgerId) -> None:
            await self._delete(ledger_id)
            await self._deferred.remove(ledger_id)

        # A backup that begins after this listing needs none of them.
        waiting = [one async for one in self._deferred.list()]
        if waiting and not await is_backup_running(self._records.repository.store):
            await for_each(delete, waiting, DELETIONS_AT_ONCE)

    async def _delete(self, ledger_id: LedgerId) -> None:
        if (await self._restorations.read()).may_lack(ledger_id):
            await self._unclaimed.give_up(ledger_id)  # or bookies would keep it as unclaimed
        await self._records.repository.delete(ledger_id)

    async def erase_on(self, bookie: BookieId) -> EraseReply:
        """Wait until the bookie's files have nothing of a deleted ledger. Raises MagnetarError."""
        return await self._client.erase(bookie)

    async def exists(self, ledger_id: LedgerId) -> bool:
        """Return whether the ledger exists. Raises MetadataError if that is uncertain."""
        try:
            await self._records.repository.get(ledger_id)
        except LedgerNotFound:
            return False
        return True

    def on_bookies_changed(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call `callback` whenever a bookie joins, leaves or changes its registration.

        Return a function that removes the callback.
        """
        return self.bookies.on_change(callback)

    def claim_spread(self) -> bool:
        """Return whether the caller may roll a ledger over now in order to use new bookies."""
        now_s = self.clock.monotonic_s()
        if now_s < self._next_spread_s:
            return False
        self._next_spread_s = now_s + SPREAD_INTERVAL_S
        return True

    @property
    def metadata_available(self) -> bool:
        """Whether the metadata store is connected and responding."""
        store = self._records.repository.store
        return store.state is SessionState.CONNECTED and not store.silence_s()

    @property
    def writable_bookies(self) -> int:
        """The number of bookies that accept new entries."""
        return len(self.bookies.writable())
