"""Checks that every stored ledger is accounted for after a restore of the metadata (R8, R19).

Restored metadata may lack ledgers that bookies store. Until those are adopted or dropped, no bookie
may leave limbo or be removed from the cluster. Recovery and adoption query every bookie, and rely
on a bookie that lost entries not to report them as absent.
"""

from __future__ import annotations

from ledger.repair.assembly import RepairParts
from ledger.repair.copying import RepairIncomplete
from metadata.restorations import Restorations
from metadata.unclaimed_ledgers import UnclaimedLedgers


async def require_all_claimed(parts: RepairParts) -> None:
    """Raise RepairIncomplete unless every ledger on every disk has metadata or was dropped."""
    end = (await Restorations(parts.store).read()).end
    if not end:
        return
    unclaimed, roster = UnclaimedLedgers(parts.store), parts.roster.now()
    given_up = roster.leaving.difference(roster.running)
    for bookie in await parts.bookies.known():
        if bookie not in given_up and await unclaimed.reported_below(bookie) < end:
            raise RepairIncomplete(
                f"the metadata was restored, and bookie {bookie} has not reported its ledgers yet;"
                " start it, or decommission it if its disk is lost"
            )
    if await unclaimed.list():
        raise RepairIncomplete(
            "the metadata was restored; first adopt or drop the ledgers that"
            " `magnetar admin ledgers unclaimed` lists"
        )
