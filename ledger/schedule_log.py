"""The log in which a topic stores its delayed messages, in order of arrival.

The topic's metadata lists this log's ledgers along with those of the message log, so a new owner
fences both logs. A topic without delayed messages has no ledger in this log.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from ledger.append import OnAppended
from ledger.chain import EndedLedger, LedgerChain, Rollover
from ledger.doomed_ledgers import delete_doomed, with_doomed
from ledger.driver import BeforeRetry, LedgerStore, ReadHandle
from ledger.log_entry import LogEntry
from ledger.position import BEFORE_FIRST, Position
from ledger.quorum import Quorums
from ledger.schedule_runs import ScheduleRuns
from ledger.topic_record import OwnedTopic
from magnetar.errors import EntryNotFound, LedgerError, LedgerFenced
from magnetar.ids import EntryId, LedgerId
from metadata.topics import TopicRecord

MAX_LEDGER_BYTES: Final = 32 << 20
"""The size at which a ledger is rolled over. Space is freed only in whole ledgers."""


class ScheduleLog:
    """The log of a topic's delayed messages.

    `ManagedLog` creates it, and fences it along with the message log.
    """

    def __init__(
        self,
        owned: OwnedTopic,
        ledgers: LedgerStore,
        quorums: Callable[[], Quorums],
        readers: Sequence[ReadHandle],
        on_fenced: Callable[[LedgerError], None],
    ) -> None:
        self._owned = owned
        self._ledgers = ledgers
        self._quorums = quorums
        self._on_fenced = on_fenced
        self._readers = {reader.ledger_id: reader for reader in readers}
        self._ends = {reader.ledger_id: reader.last_entry for reader in readers}
        self._sizes = {reader.ledger_id: reader.metadata.length_bytes for reader in readers}
        self.runs = ScheduleRuns(owned, ledgers, quorums, on_fenced)
        self._chain: LedgerChain | None = None
        self._error: LedgerError | None = None
        self.last_confirmed = BEFORE_FIRST
        """The position of the last stored entry, or BEFORE_FIRST if there is none."""
        for reader in readers:
            if reader.last_entry >= 0:
                self.last_confirmed = Position(reader.ledger_id, reader.last_entry)

    @classmethod
    async def recover(
        cls,
        schedule_ledgers: Sequence[LedgerId],
        ledgers: LedgerStore,
        before_retry: BeforeRetry | None = None,
    ) -> list[ReadHandle]:
        """Recover the ledgers and return a reader for each. Raises RecoveryAborted."""
        return await asyncio.gather(
            *(ledgers.recover(one, before_retry) for one in schedule_ledgers)
        )

    @property
    def ledger_ids(self) -> tuple[LedgerId, ...]:
        """The ids of the ledgers that are not trimmed yet, oldest first."""
        return self._owned.record.schedule_ledgers

    @property
    def pending_bytes(self) -> int:
        """The number of bytes that are appended but not stored yet."""
        return self._chain.pending_bytes if self._chain is not None else 0

    @property
    def blocked_reason(self) -> str | None:
        """A message for operators that says why appends are blocked, or None."""
        return self._chain.blocked_reason if self._chain is not None else None

    # -- writing -------------------------------------------------------------------------------

    def append(self, record: bytes, on_done: OnAppended) -> None:
        """Append a record. `on_done` is called as in `ManagedLog.append`."""
        if self._error is not None:
            asyncio.get_running_loop().call_soon(on_done, self._error)
            return
        if self._chain is None:
            self._chain = LedgerChain(
                f"schedule of {self._owned.record.name}",
                self._ledgers,
                self._quorums,
                self,
                Rollover(size_bytes=MAX_LEDGER_BYTES),
                self._on_fenced,
            )

        def done(result: Position | LedgerError) -> None:
            if isinstance(result, Position):
                self.last_confirmed = result
            on_done(result)

        self._chain.append(record, done)

    async def roll(self) -> None:
        """Close the open ledger, if there is one, so that it can be trimmed.

        Raises LedgerFenced.
        """
        if self._chain is not None:
            await self._chain.roll()

    async def close(self) -> None:
        """Store the pending entries and reject further appends."""
        if self._chain is not None:
            await self._chain.close()

    def fence(self, error: LedgerError) -> None:
        """Stop writing permanently, and fail pending and future appends with `error`."""
        self._error = self._error or error
        if self._chain is not None:
            self._chain.fence(error)

    @property
    def size_bytes(self) -> int:
        """The total size of the ledgers. A ledger of unknown size counts as 0."""
        return sum(map(self.bytes_of, self.ledger_ids))

    def bytes_of(self, ledger_id: LedgerId) -> int:
        writer = self._chain.writer if self._chain is not None else None
        if writer is not None and writer.ledger_id == ledger_id:
            return writer.length_bytes
        return self._sizes.get(ledger_id, 0)

    # -- trimming ------------------------------------------------------------------------------

    def first_needed_ledger(self, last_unneeded: Position) -> int:
        """Return the id of the first ledger that `trim` would keep.

        If `trim` would delete every ledger, return a lower bound for the id of the next new ledger.
        """
        for ledger_id in self.ledger_ids:
            if not self._is_unneeded(ledger_id, last_unneeded):
                return ledger_id
        return max(self.last_confirmed.ledger_id, last_unneeded.ledger_id) + 1

    async def trim(self, last_unneeded: Position) -> int:
        """Delete the closed ledgers that end at or before the given position. Return their number.

        Each ledger is first removed from the topic's list, and then deleted (M6). In the opposite
        order, a crash could leave a deleted ledger on the list, which would look like data loss.
        """
        gone = [
            ledger_id
            for ledger_id in self.ledger_ids
            if self._is_unneeded(ledger_id, last_unneeded)
        ]
        if not gone:
            return 0

        def without(record: TopicRecord) -> TopicRecord:
            kept = tuple(one for one in record.schedule_ledgers if one not in gone)
            return with_doomed(replace(record, schedule_ledgers=kept), gone)

        try:
            await self._owned.update(without)
        except LedgerFenced as error:
            self._on_fenced(error)
            raise
        await self._forget(gone)
        return len(gone)

    def _is_unneeded(self, ledger_id: LedgerId, last_unneeded: Position) -> bool:
        """Return whether the ledger is closed and has no entries after the given position."""
        end = self._ends.get(ledger_id)
        return end is not None and (end < 0 or Position(ledger_id, end) <= last_unneeded)

    async def _forget(self, gone: Sequence[LedgerId]) -> None:
        for ledger_id in gone:
            self._readers.pop(ledger_id, None)
            self._ends.pop(ledger_id, None)
            self._sizes.pop(ledger_id, None)
        if gone:
            await delete_doomed(self._owned, self._ledgers)

    # -- ChainRecorder -------------------------------------------------------------------------

    async def record_chain(self, ended: Sequence[EndedLedger], opened: LedgerId | None) -> None:
        """Add the opened ledger to the topic record, and delete closed ledgers that are empty.

        The topic record does not store the sizes of schedule ledgers.
        """
        empty = [one.ledger_id for one in ended if one.entries == 0]

        def changed(record: TopicRecord) -> TopicRecord:
            kept = tuple(one for one in record.schedule_ledgers if one not in empty)
            if opened is not None:
                if record.schedule_ledgers and opened <= record.schedule_ledgers[-1]:
                    raise LedgerFenced(
                        f"cannot add ledger {opened} to the delayed messages of topic"
                        f" {record.name}: the id must be higher than the previous ledger id,"
                        f" {record.schedule_ledgers[-1]}"
                    )
                kept = (*kept, opened)
            return with_doomed(replace(record, schedule_ledgers=kept), empty)

        await self._owned.update(changed)
        for one in ended:
            self._ends[one.ledger_id] = EntryId(one.entries - 1)
            self._sizes[one.ledger_id] = one.size_bytes
        await self._forget(empty)
        if opened is not None:
            await self._owned.mark_scheduled(opened)

    async def may_reference(self, ledger_id: LedgerId) -> bool:
        return await self._owned.may_reference(ledger_id)

    async def record_snapshot(self, opened: LedgerId | None) -> None:
        raise LedgerFenced("a schedule log does not support snapshots")

    # -- reading -------------------------------------------------------------------------------

    async def read_after(self, after: Position, max_entries: int, max_bytes: int) -> list[LogEntry]:
        """Return the confirmed entries after the given position, or [] at the end of the log.

        One call returns entries from only one ledger. Raises EntryUnknown if the read should be
        retried later, and EntryNotFound or LedgerNotFound if data is lost.
        """
        for ledger_id in self.ledger_ids:
            first = after.entry_id + 1 if ledger_id == after.ledger_id else 0
            if ledger_id < after.ledger_id or first > self._last_entry(ledger_id):
                continue
            return await self._read(ledger_id, EntryId(first), max_entries, max_bytes)
        return []

    async def entry_at(self, position: Position) -> bytes | None:
        """Return the entry's body, or None if it was trimmed or does not exist.

        Raises the same errors as `read_after`.
        """
        ledger_id = position.ledger_id
        if ledger_id not in self.ledger_ids or not (
            0 <= position.entry_id <= self._last_entry(ledger_id)
        ):
            return None
        found = await self._read(ledger_id, position.entry_id, 1, 1)
        return found[0].body

    def _last_entry(self, ledger_id: LedgerId) -> int:
        end = self._ends.get(ledger_id)
        if end is not None:
            return end
        last = self.last_confirmed
        return last.entry_id if last.ledger_id == ledger_id else -1

    async def _read(
        self, ledger_id: LedgerId, first: EntryId, max_entries: int, max_bytes: int
    ) -> list[LogEntry]:
        writer = self._chain.writer if self._chain is not None else None
        if writer is not None and writer.ledger_id == ledger_id:
            entries = await writer.read(first, max_entries, max_bytes)
        else:
            reader = self._readers.get(ledger_id)
            if reader is None or reader.last_entry < first:
                reader = self._readers[ledger_id] = await self._ledgers.open(ledger_id)
            entries = await reader.read(first, max_entries, max_bytes)
        if not entries:
            raise EntryNotFound(f"entry {first} of schedule ledger {ledger_id} does not exist")
        return [LogEntry(Position(ledger_id, entry.entry_id), entry.body) for entry in entries]
