"""Copies lost entries back to a bookie from other bookies, and then ends its limbo (R17).

A bookie that has lost data is in limbo: it does not report entries as absent, because that could
make ledger recovery truncate a ledger. The limbo ends once two conditions hold. First, every ledger
that was being written to the bookie is closed. Second, the bookie again has its full share of each
ledger's entries.
"""

import logging

from bookie.repair.worklist import Worklist
from bookie.states import StoredStates
from ledger.repair.assembly import RepairParts
from ledger.repair.copying import RepairIncomplete
from ledger.repair.plan import copies_of
from ledger.repair.restored import require_all_claimed
from magnetar.ids import BookieId, LedgerId
from metadata.events import Kind
from metadata.ledgers import LedgerState
from metadata.restorations import Restorations
from serverlib.background_work import BackgroundWork

_log = logging.getLogger(__name__)


class LimboRepair:
    """Restores the entries of a bookie that has lost data, by copying them from other bookies."""

    def __init__(
        self,
        bookie_id: BookieId,
        states: StoredStates,
        parts: RepairParts,
        background: BackgroundWork,
    ) -> None:
        self._bookie_id = bookie_id
        self._states = states
        self._records = parts.records
        self._repairer = parts.repairer
        self._copier = parts.copier
        self._parts = parts
        self._restorations = Restorations(parts.store)
        self._worklist = Worklist("refilling this disk", self._refill, background, parts.limits)
        self._epoch = 0
        self._given_up = 0
        self._restored_below = LedgerId(0)

    async def run_once(self) -> None:
        """Copy this bookie's lost entries from other bookies, for each ledger not restored yet.

        Once all ledgers are restored, record that the data loss is repaired. Raises MetadataError
        or RepairIncomplete.
        """
        state = self._states.node_state
        if not state.in_limbo:
            await self._work()  # an operator who ends the limbo early still wants copies
            return
        restored_below = (await self._restorations.read()).end
        if (state.limbo_epoch, restored_below) != (self._epoch, self._restored_below):
            if await self._records.next_id() <= state.limbo_ceiling:
                raise RepairIncomplete(
                    "cannot repair this bookie's data loss yet: the metadata is out of date (its"
                    " next ledger id is too low)"
                )
            self._worklist.replace(
                [one async for one in self._records.list() if one <= state.limbo_ceiling]
            )
            self._epoch, self._restored_below = state.limbo_epoch, restored_below
            self._given_up = 0
        await self._work()
        if self._worklist.remaining:
            return
        await require_all_claimed(self._parts)
        if self._states.node_state == state and await self._states.end_limbo():
            loss = ""
            if self._given_up:
                loss = (
                    f"an operator accepted the loss of {self._given_up:,} of this bookie's ledgers"
                )
            _log.warning("%s; its limbo has ended", loss or "this bookie has all its entries again")
            self._parts.events.record(Kind.REFILL, self._bookie_id, reason=loss)

    async def _work(self) -> None:
        await self._worklist.work(is_urgent=lambda _ledger_id: True)

    async def _refill(self, ledger_id: LedgerId) -> None:
        if self._states.is_loss_accepted(ledger_id):
            self._given_up += 1
            return
        metadata, version = await self._records.get(ledger_id)
        # Restored metadata may have forgotten the ensemble that named this bookie (R8).
        written_here = (
            self._bookie_id in metadata.fragments[-1].ensemble or ledger_id < self._restored_below
        )
        if written_here and metadata.state is not LedgerState.CLOSED:
            await self._repairer.close(metadata, version)
            return await self._refill(ledger_id)
        await self._copier.fill(metadata, copies_of(metadata, metadata.last_entry, self._bookie_id))
