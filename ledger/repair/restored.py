"""After restored metadata, the records do not say everything that a bookie holds (R8, R19).

Until they do again, no bookie may leave limbo or be forgotten: recovery and adoption ask every
bookie, and count on those that lost entries not to deny them.
"""

from __future__ import annotations

from ledger.repair.assembly import RepairParts
from ledger.repair.copying import RepairIncomplete
from metadata.restorations import Restorations
from metadata.unclaimed_ledgers import UnclaimedLedgers


async def require_all_claimed(parts: RepairParts) -> None:
    """Raise RepairIncomplete unless every ledger on every disk has a record or was given up."""
    end = (await Restorations(parts.store).read()).end
    if not end:
        return
    unclaimed, roster = UnclaimedLedgers(parts.store), parts.roster.now()
    given_up = roster.leaving.difference(roster.running)
    for bookie in await parts.bookies.known():
        if bookie not in given_up and await unclaimed.reported_below(bookie) < end:
            raise RepairIncomplete(
                f"the metadata were restored, and bookie {bookie} has not reported its ledgers yet;"
                " start it, or decommission it if its disk is lost"
            )
    if await unclaimed.list():
        raise RepairIncomplete(
            "the metadata were restored; first adopt or drop the ledgers that"
            " `magnetar admin ledgers unclaimed` lists"
        )
