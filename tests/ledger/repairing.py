"""Repair over the bookies in memory of `tests.ledger.cluster`."""

import random

from ledger.limits import LedgerLimits
from ledger.quorum import Quorums
from ledger.repair.assembly import RepairParts
from ledger.repair.copying import CopyCounters
from ledger.repair.limits import RepairLimits
from magnetar.runtime.clock import SystemClock
from server.tools.fsck import LATE_COPIES_S
from tests.support.waiting import eventually


class SkippingClock(SystemClock):
    """A clock whose `sleep` advances the time without waiting."""

    skipped_s = 0.0

    def monotonic_s(self):
        return self.skipped_s

    async def sleep(self, seconds):
        self.skipped_s += seconds
        # Writers collect copies by the event loop's time, and fsck waits for those.
        await super().sleep(2 * LedgerLimits().collect_s if seconds == LATE_COPIES_S else 0)


async def repair_parts(world, **limits):
    for name in world.names:
        await world.repository.create_cookie(name, b"cookie")
    parts = RepairParts(
        world.session,
        world.directory,
        world.bookies,
        SkippingClock(),
        random.Random(1),
        RepairLimits(**limits),
        CopyCounters(),
    )
    await parts.roster.refresh()
    return parts


async def written(world, quorums=(3, 3, 2), *, close=True):
    """Write a ledger with ten entries of 1,000 bytes, and return its metadata."""
    writer = await world.store.create(Quorums(*quorums))
    for number in range(10):
        await writer.add(bytes([number]) * 1000)
    if close:
        await writer.close()
    elif quorums[0] == quorums[1]:
        ensemble = writer.metadata.fragments[-1].ensemble
        await eventually(lambda: all(9 in entries_on(world, x, writer.metadata) for x in ensemble))
    return writer.metadata


async def take_down(world, parts, name, for_s=301):
    world.bookies[name].down = True
    await world.unregister(name)
    await parts.roster.refresh()
    await parts.clock.sleep(for_s)
    await parts.roster.refresh()


def entries_on(world, name, ledger):
    return world.bookies[name].ledger(ledger.ledger_id).entries
