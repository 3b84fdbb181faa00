"""Verifies one bookie's copy of a fragment, and fills its gaps from the other bookies."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from ledger.bookie_client import BookieClient
from ledger.limits import LedgerLimits
from ledger.overload import retry_while_overloaded
from ledger.range_reader import RangeReader
from ledger.repair.plan import Copy
from ledger.repair.roster import Roster
from ledger.wire import AddRequest, LedgerEntry, ReadRequest, Status
from magnetar.errors import LedgerError
from magnetar.ids import BookieId, EntryId, LedgerId
from magnetar.runtime.clock import Clock
from metadata.ledgers import LedgerMetadata
from serverlib.throttle import Throttle

_BATCH_ENTRIES: Final = 256
_BATCH_BYTES: Final = 1 << 20
_FILLS_AT_ONCE: Final = 8
_CHECKS_AT_ONCE: Final = 16
"""Each fill and each check holds a batch of entries in memory. Further ones wait."""
_SLOW_READ_S: Final = 1.0
_MAX_SLOW_FAILURES: Final = 8
"""The number of slow, failed reads after which copying gives up on the source bookies."""
_FAILED_READ_BYTES: Final = 16 << 10
"""The number of bytes that the throttle charges for a failed read."""


class RepairIncomplete(LedgerError):
    """A repair cannot be finished now. The entries that were already copied are kept."""


class Gap(NamedTuple):
    """An entry that a bookie did not return, and the status of that read."""

    entry_id: EntryId
    status: Status


@dataclass(slots=True)
class CopyCounters:
    """Totals for metrics and reports."""

    checked_bytes: int = 0
    copied_bytes: int = 0


class Copier:
    """Copies entries between bookies at a limited rate. It never fences a ledger."""

    def __init__(
        self,
        client: BookieClient,
        range_reader: RangeReader,
        roster: Callable[[], Roster],
        counters: CopyCounters,
        clock: Clock,
        limits: LedgerLimits,
        bytes_per_second: float,
    ) -> None:
        self._client = client
        self._range_reader = range_reader
        self._roster = roster
        self._counters = counters
        self._clock = clock
        self._limits = limits
        self._throttle = Throttle(clock, bytes_per_second)
        self._fills = asyncio.Semaphore(_FILLS_AT_ONCE)
        self._checks = asyncio.Semaphore(_CHECKS_AT_ONCE)
        self.failing: set[BookieId] = set()
        """The bookies for which the latest attempt to store copied entries failed."""

    async def first_gap(self, ledger_id: LedgerId, copy: Copy, start: int = 0) -> Gap | None:
        """Return the first entry that is missing or unreadable in a bookie's copy of a fragment.

        The search begins at the entry id `start`. Return None if there is no gap.
        """
        async with self._checks:
            return await self._first_gap(ledger_id, copy, start)

    async def _first_gap(self, ledger_id: LedgerId, copy: Copy, start: int) -> Gap | None:
        while (entry_id := copy.next_entry(max(start, copy.first))) is not None:
            count = min(_BATCH_ENTRIES, copy.last - entry_id + 1)
            reply = await self._client.read(
                copy.bookie, ReadRequest(ledger_id, entry_id, count, _BATCH_BYTES)
            )
            if not reply.entries:
                return Gap(entry_id, reply.status)
            start = reply.entries[-1].entry_id + 1
            size_bytes = sum(len(entry.body) for entry in reply.entries)
            self._counters.checked_bytes += size_bytes
            await self._throttle.spend(size_bytes)
        return None

    async def fill(self, source: LedgerMetadata, copies: Iterable[Copy]) -> None:
        """Copy to each bookie the entries that are missing from its copy of a fragment.

        The entries are read from the ensembles in the `source` metadata, and are durable when this
        returns. If an entry cannot be copied, copy as much as possible and then raise
        RepairIncomplete.
        """
        problem: RepairIncomplete | None = None
        for copy in copies:
            try:
                async with self._fills:
                    await self._fill(source, copy)
            except RepairIncomplete as error:
                problem = problem or error
        if problem is not None:
            raise problem

    async def fill_ends(self, source: LedgerMetadata, copies: Iterable[Copy]) -> None:
        """Repair each bookie's copy of a fragment if the copy lacks its last entry.

        A copy that has its last entry is assumed to be complete.
        """
        await self.fill(
            source,
            [copy for copy in copies if await self.first_gap(source.ledger_id, copy, copy.tail)],
        )

    async def _fill(self, source: LedgerMetadata, copy: Copy) -> None:
        others = set(source.fragment_for(EntryId(copy.first)).ensemble) - {copy.bookie}
        start, slow_failures = copy.first, 0
        unreadable: LedgerError | None = None
        while gap := await self.first_gap(source.ledger_id, copy, start):
            began_s = self._clock.monotonic_s()
            try:
                entries = await self._range_reader.read(
                    source, gap.entry_id, EntryId(copy.last), _BATCH_ENTRIES, _BATCH_BYTES
                )
            except LedgerError as error:
                unreadable, start = unreadable or error, gap.entry_id + 1
                slow_failures += self._clock.monotonic_s() - began_s > _SLOW_READ_S
                if slow_failures == _MAX_SLOW_FAILURES or others.isdisjoint(self._roster().running):
                    break
                await self._throttle.spend(_FAILED_READ_BYTES)
                continue
            share = [entry for entry in entries if copy.includes(entry.entry_id)]
            await self._store(source.ledger_id, copy.bookie, share)
            start = entries[-1].entry_id + 1
        if unreadable is not None:
            raise RepairIncomplete(str(unreadable))

    async def _store(
        self, ledger_id: LedgerId, bookie: BookieId, entries: list[LedgerEntry]
    ) -> None:
        # These are recovery adds, so that fences do not stop them. A full bookie would store them
        # in the space that it reserves for recovery, so check first.
        if not self._roster().is_writable(bookie):
            raise RepairIncomplete(f"bookie {bookie} is down or read-only")
        statuses = await asyncio.gather(*(self._add(ledger_id, bookie, entry) for entry in entries))
        for entry, status in zip(entries, statuses, strict=True):
            if status is not Status.OK:
                self.failing.add(bookie)
                raise RepairIncomplete(
                    f"bookie {bookie} did not store entry {entry.entry_id}: {status.name}"
                )
        self.failing.discard(bookie)
        size_bytes = sum(len(entry.body) for entry in entries)
        self._counters.copied_bytes += size_bytes
        await self._throttle.spend(size_bytes)

    async def _add(self, ledger_id: LedgerId, bookie: BookieId, entry: LedgerEntry) -> Status:
        """Wait for an overloaded bookie, because a new attempt would read its whole copy again."""
        request = AddRequest(
            ledger_id,
            entry.entry_id,
            entry.last_add_confirmed,
            recovery=True,
            body=entry.body,
            digest=entry.digest,
        )
        add = partial(self._client.add, bookie, request)
        return await retry_while_overloaded(await add(), add, self._clock, self._limits)
