"""Checks that every stored ledger is accounted for after a restore of the metadata (R8, R19).

Restoring the metadata from a backup loses the metadata of newer ledgers, but bookies still store
their entries. An operator must either attach each of these *unclaimed* ledgers to a topic, or
delete it.

To attach a ledger, all bookies are searched for its entries. That search would silently miss
entries if a bookie had been removed, or wrongly replied "no such entry". So while unclaimed ledgers
remain, no bookie may be removed, and a bookie that has lost data must not give that reply.
"""

from ledger.repair.assembly import RepairParts
from ledger.repair.copying import RepairIncomplete
from metadata.restorations import Restorations
from metadata.unclaimed_ledgers import UnclaimedLedgers


async def require_all_claimed(parts: RepairParts) -> None:
    """Raise RepairIncomplete if a metadata restore may have left ledgers without metadata.

    The check passes once two things have happened. Every bookie has reported its ledgers that lack
    metadata. An operator has then attached each reported ledger to a topic or deleted it.
    """
    end = (await Restorations(parts.store).read()).end
    if not end:
        return
    unclaimed, roster = UnclaimedLedgers(parts.store), parts.roster.now()
    given_up = roster.leaving.difference(roster.running)
    for bookie in await parts.bookies.known():
        if bookie not in given_up and await unclaimed.reported_below(bookie) < end:
            raise RepairIncomplete(
                f"cannot check for ledgers that the metadata restore lost: bookie {bookie} has not"
                " reported its ledgers yet; start the bookie, or decommission it if its disk is"
                " lost"
            )
    if await unclaimed.list():
        raise RepairIncomplete(
            "some ledgers have no metadata after a restore from a backup. List them with `magnetar"
            " admin ledgers unclaimed`. Then keep each one with `magnetar admin ledgers adopt`, or"
            " delete it with `magnetar admin ledgers drop`"
        )
