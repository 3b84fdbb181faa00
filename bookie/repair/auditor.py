"""Finds under-replicated ledgers and repairs them.

Each ledger is assigned to one running bookie by rendezvous hashing. This spreads the work over the
cluster and needs neither locks nor a queue. Two bookies may briefly disagree and repair the same
ledger, which is harmless.
"""

from __future__ import annotations

from hashlib import blake2b

from bookie.repair.status import RepairStatus
from bookie.repair.worklist import Worklist
from ledger.repair.assembly import RepairParts
from ledger.repair.plan import copies_of, lacks_copies
from ledger.repair.roster import Roster
from magnetar.ids import BookieId, LedgerId
from metadata.ledgers import LedgerMetadata
from metadata.levels import REPAIR


def auditor_of(ledger_id: LedgerId, roster: Roster) -> BookieId | None:
    """Return the bookie that audits the ledger, or None if no running bookie supports repair."""
    able = (name for name, bookie in roster.running.items() if bookie.level >= REPAIR)
    return max(able, key=lambda one: blake2b(f"{one}/{ledger_id}".encode()).digest(), default=None)


class Auditor:
    """Audits the ledgers assigned to this bookie, periodically and when bookies come or go."""

    def __init__(self, bookie_id: BookieId, parts: RepairParts, status: RepairStatus) -> None:
        self._bookie_id = bookie_id
        self._records = parts.records
        self._repairer = parts.repairer
        self._copier = parts.copier
        self._roster = parts.roster.now
        self._clock = parts.clock
        self._limits = parts.limits
        self._status = status
        self._worklist = Worklist("repair", self._visit, parts.clock, parts.limits)
        self._audited: Roster | None = None
        self._due_s = 0.0
        self._checked: dict[LedgerId, int] = {}
        """For each audited ledger, the entry id up to which `_check_ends` has checked it."""
        self._short_of_bookies = 0
        """The number of ledgers that stay under-replicated until more bookies are available."""

    async def run_once(self) -> None:
        """Start an audit if one is due, and repair the remaining ledgers. Raises MetadataError."""
        roster, now_s = self._roster(), self._clock.monotonic_s()
        if roster != self._audited or now_s >= self._due_s:
            prunes = auditor_of(LedgerId(0), roster) == self._bookie_id  # one bookie is enough
            self._worklist.replace(
                [
                    ledger_id
                    async for ledger_id in self._records.list(prune=prunes)
                    if auditor_of(ledger_id, roster) == self._bookie_id
                ]
            )
            self._checked = {one: self._checked.get(one, -1) for one in self._worklist.remaining}
            self._audited, self._due_s = roster, now_s + self._limits.audit_interval_s
            self._short_of_bookies = 0
        await self._worklist.work()
        self._status.under_replicated_ledgers = self._short_of_bookies + len(
            self._worklist.remaining
        )

    async def _visit(self, ledger_id: LedgerId) -> None:
        metadata = await self._repairer.repair(ledger_id)
        await self._check_ends(metadata)
        self._short_of_bookies += lacks_copies(metadata, self._roster())

    async def _check_ends(self, metadata: LedgerMetadata) -> None:
        """Check that no bookie lacks the end of a finished fragment, and copy any missing entries.

        A writer ends a fragment without waiting for the slowest bookie, so the last adds to that
        bookie may still fail. The writer does not mark the fragment as under-replicated in that
        case, so only this check finds the gap. Each fragment is checked once.
        """
        checked, roster = self._checked[metadata.ledger_id], self._roster()
        new = [copy for copy in copies_of(metadata, metadata.last_entry) if copy.last > checked]
        if new and all(roster.is_writable(copy.bookie) for copy in new):
            await self._copier.fill_ends(metadata, new)
            self._checked[metadata.ledger_id] = max(copy.last for copy in new)
