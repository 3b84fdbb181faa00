"""Checks that every stored ledger is accounted for after a restore of the metadata (R8, R19).

Metadata that was restored from a backup may lack ledgers that bookies store. An operator must
either attach each such ledger to a topic (adopt it) or delete it (drop it). Adopting a ledger asks
every bookie for its entries, and trusts each answer of "no such entry". So until all these ledgers
are handled, a bookie that has lost data must not resume giving that answer, and no bookie may be
removed from the cluster.
"""

from __future__ import annotations

from ledger.repair.assembly import RepairParts
from ledger.repair.copying import RepairIncomplete
from metadata.restorations import Restorations
from metadata.unclaimed_ledgers import UnclaimedLedgers


async def require_all_claimed(parts: RepairParts) -> None:
    """Raise RepairIncomplete if a metadata restore may have left ledgers without metadata.

    The check passes once every bookie has reported such ledgers, and an operator has attached each
    to a topic or deleted it.
    """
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
            "some ledgers have no metadata, because it was restored from an older backup; list"
            " them with `magnetar admin ledgers unclaimed`, then keep each with"
            " `magnetar admin ledgers adopt` or delete it with `magnetar admin ledgers drop`"
        )
