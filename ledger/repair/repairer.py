"""Repairs one ledger by copying its entries first, and then updating its metadata."""

import logging
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from cachetools import FIFOCache

from ledger.driver import LedgerStore
from ledger.repair import plan
from ledger.repair.copying import Copier, RepairIncomplete
from ledger.repair.racks import Layout
from ledger.repair.roster import Roster
from magnetar.ids import BookieId, LedgerId
from metadata.ledgers import LedgerMetadata, LedgerRepository, LedgerState

_CLOSINGS_REMEMBERED: Final = 1_000_000

_log = logging.getLogger(__name__)


class Repairer:
    """Repairs ledgers. Its methods raise LedgerError or MetadataError, and are safe to retry."""

    def __init__(
        self,
        records: LedgerRepository,
        ledgers: LedgerStore,
        copier: Copier,
        roster: Callable[[], Roster],
        close_timeout_s: float,
    ) -> None:
        self._records = records
        self._ledgers = ledgers
        self._copier = copier
        self._roster = roster
        self._close_timeout_s = close_timeout_s
        self._waiting_since_s = FIFOCache[tuple[LedgerId, LedgerState], float](_CLOSINGS_REMEMBERED)
        self.on_repaired: Callable[[LedgerId, frozenset[BookieId], float], None] = lambda *_: None
        """Called with a ledger, the bookies that it no longer uses, and the duration in seconds."""

    async def repair(self, ledger_id: LedgerId) -> LedgerMetadata:
        """Repair the ledger as far as the available bookies allow, and return its metadata.

        Raises RepairIncomplete if another attempt could do more.
        """
        metadata, version = await self._records.get(ledger_id)
        before = metadata
        began_s = self._ledgers.clock.monotonic_s()
        problem: RepairIncomplete | None = None
        for step in plan.steps(metadata):
            if (change := step(metadata, self._roster_with_failures())) is None:
                continue
            try:
                await self._copy(metadata, change)
            except RepairIncomplete as error:
                problem = problem or error
                continue
            version = await self._records.update(change.metadata, version)
            metadata = change.metadata
            _log.info(
                "repaired ledger %d on %s",
                ledger_id,
                ", ".join(sorted({copy.bookie for copy in change.copies})),
            )
        if metadata is not before:
            duration_s = self._ledgers.clock.monotonic_s() - began_s
            self.on_repaired(ledger_id, before.bookies - metadata.bookies, duration_s)
        if plan.must_close(metadata, self._roster()):
            await self.close(metadata, version)
            return await self.repair(ledger_id)
        if problem is not None:
            raise problem
        return metadata

    async def spread(self, ledger_id: LedgerId) -> None:
        """Move copies that share a rack to other racks. An open ledger is closed first.

        Raises RepairIncomplete if another attempt could do more.
        """
        metadata, version = await self._records.get(ledger_id)
        while (move := plan.rack_move(metadata, self._roster_with_failures())) is not None:
            await self._copy(metadata, move)
            target = move.copies[0].bookie
            if not self._roster().is_writable(target):
                raise RepairIncomplete(f"bookie {target} is down or read-only")
            version = await self._records.update(move.metadata, version)
            metadata = move.metadata
            _log.info("moved a copy of ledger %d to the rack of %s", ledger_id, target)
        if Layout.of(metadata).is_misplaced(self._roster()):
            await self.close(metadata, version)
            await self.spread(ledger_id)

    def _roster_with_failures(self) -> Roster:
        return replace(self._roster(), failing=frozenset(self._copier.failing))

    async def _copy(self, source: LedgerMetadata, change: plan.Change) -> None:
        before = self._roster()
        await self._copier.fill(source, change.copies)
        after = self._roster()
        for copy in change.copies:
            # The bookie may have restarted without its disk, and would then restore only the
            # entries that the metadata assigns to it.
            if before.incarnation_of(copy.bookie) != after.incarnation_of(copy.bookie):
                raise RepairIncomplete(f"bookie {copy.bookie} restarted during the repair")

    async def close(self, metadata: LedgerMetadata, version: int) -> None:
        """Ask the ledger's writer to close the ledger, and recover the ledger after a timeout.

        Call this repeatedly. It raises RepairIncomplete until `close_timeout_s` has passed since
        the first call. It then recovers the ledger, even if another process has begun to do so.
        Recovery fences the ledger, so it is safe even if the writer is still alive.
        """
        ledger_id, waiting = metadata.ledger_id, self._waiting_since_s
        if metadata.state is LedgerState.OPEN and not metadata.close_requested:
            await self._records.update(replace(metadata, close_requested=True), version)
        now_s = self._ledgers.clock.monotonic_s()
        if now_s - waiting.setdefault((ledger_id, metadata.state), now_s) < self._close_timeout_s:
            raise RepairIncomplete(
                "cannot repair the ledger yet: waiting for its owner to close it"
            )
        if not plan.can_fence(metadata, self._roster()):
            raise RepairIncomplete(
                "cannot recover the open ledger: too many of its bookies are down or have lost data"
            )
        _log.warning(
            "recovering ledger %d, which no owner closed within %g s (repair.close_timeout_s)",
            ledger_id,
            self._close_timeout_s,
        )
        await self._ledgers.recover(ledger_id)
