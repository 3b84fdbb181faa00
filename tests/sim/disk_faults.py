"""Disk faults: slow, full, failing, unreadable, corrupted, wiped, decommissioned or restored disks.

Only one bookie of a run loses data, so fewer copies are lost than the ack quorum stores.
"""

import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from bookie.identity import COOKIE_NAME
from metadata.bookie_marks import decode_mark
from metadata.ledgers import LedgerMetadata
from metadata.paths import bookie_mark
from tests.sim.disk import Snapshot
from tests.sim.memory_index import MemoryIndex
from tests.sim.operator_tools import Decommission, Fsck

if TYPE_CHECKING:
    from tests.sim.processes import BookieProcess
    from tests.sim.world import World

Undo = Callable[[], None]
RECHECK_S = 0.05


def nothing() -> None:
    return None


class DiskFaults:
    """The part of `FaultInjector` that injects disk faults."""

    _world: World
    _chance: random.Random
    _rotting: int
    _stop: Callable[..., Undo | None]

    def _slow_disk(self) -> Undo | None:
        machine = self._world.machines[self._chance.randrange(len(self._world.machines))]
        machine.slow_s = self._chance.choice((0.01, 0.1, 0.5))

        def undo() -> None:
            machine.slow_s = 0.0

        return undo

    def _fail_sync(self) -> Undo | None:
        machine = self._chance.choice(self._world.machines)
        machine.fail_next_sync = True

        def undo() -> None:
            machine.fail_next_sync = False

        return undo

    def _fill_disk(self) -> Undo | None:
        machine = self._chance.choice(self._world.machines)
        machine.full = True

        def undo() -> None:
            machine.full = False

        return undo

    def _rot(self) -> Undo | None:
        """Corrupt old data on the one bookie that may lose data, and sometimes restart it."""
        if self._world.config.quorums.ack_quorum < 2:
            return None  # the only copy could be hit
        machine = self._world.machines[self._rotting]
        if not machine.rot():
            return None
        bookie = self._world.bookies[self._rotting]
        if bookie.running and self._chance.random() < 0.5:
            return self._stop(bookie, power_cut=self._chance.random() < 0.5)
        return nothing

    def _bad_sector(self) -> Undo | None:
        """Fail reads of the one bookie that may lose data, and mostly restart it.

        Half of these errors last for ever.
        """
        chance, bookie = self._chance, self._world.bookies[self._rotting]
        machine = bookie.machine
        if self._world.config.quorums.ack_quorum < 2 or not bookie.running:
            return None  # the only copy could be hit
        if not machine.fail_reads(recent=chance.random() < 0.7):
            return None
        machine.rotten.append(("bad sector", 0))
        if chance.random() < 0.8:
            bookie.stop(chance.random() < 0.5)
            bookie.start()
        return machine.heal_reads if chance.random() < 0.5 else nothing

    def _passing_read_errors(self) -> Undo | None:
        """Restart all bookies while their disks fail, and again afterwards. Nothing may be lost."""
        world, chance = self._world, self._chance
        if not all(bookie.storage is not None for bookie in world.bookies):
            return None
        for bookie in world.bookies:
            bookie.stop(chance.random() < 0.5)
            bookie.machine.fail_reads(recent=True)
            bookie.start()
        world.loop.after(chance.uniform(0.0, 0.4), lambda: world.healed or world.move_owner())

        def undo() -> None:
            for bookie in world.bookies:
                bookie.machine.heal_reads()
                bookie.stop(chance.random() < 0.5)
                bookie.start()

        return undo

    def _wipe_disk(self) -> Undo | None:
        """Restart the one bookie that may lose data with an empty disk."""
        world = self._world
        bookie = world.bookies[self._rotting]
        if world.config.quorums.ack_quorum < 2 or bookie.node is None:
            return None
        bookie.stop()
        bookie.set_back(Snapshot({}), MemoryIndex())
        world.repair.disk_wiped()
        if self._chance.random() < 0.3:
            return bookie.start
        bookie.start()
        return self._keep_quiet()

    def _lose_ensemble(self) -> Undo | None:
        """Stop all bookies of an idle ledger for long enough that they count as lost."""
        world = self._world
        if not world.history.acks or (place := world.history.acks[-1].place) is None:
            return None
        ledger = world.audit.ledgers.get(place.ledger_id)
        if ledger is None:
            return None
        lost = [one for one in world.bookies if one.name in ledger.fragments[-1].ensemble]
        wake = self._keep_quiet()
        for bookie in lost:
            bookie.stop()
            world.service.expire(bookie.store)

        def undo() -> None:
            wake()
            for bookie in lost:
                bookie.start()

        return undo

    def _keep_quiet(self) -> Undo:
        """Pause publishing. Idle writers notice no failure, so repair must close their ledgers."""
        self._world.quiet = True
        return lambda: setattr(self._world, "quiet", False)

    def _decommission(self) -> Undo | None:
        """Decommission a bookie that the ensembles can do without."""
        world = self._world
        if len(world.bookies) <= world.config.quorums.ensemble_size:
            return None
        world.repair.leaving = self._chance.choice(world.bookies).name
        Decommission(world, "decommission").start()
        return nothing

    def _fsck(self) -> Undo:
        """Run fsck to delete orphans while brokers stall between creating and listing a ledger."""
        world, tool = self._world, Fsck(self._world, "fsck")

        def stall(ledger: LedgerMetadata) -> None:
            for broker in world.brokers:
                if broker.running and f"{broker.store.session_id:x}" == ledger.creator_session:
                    world.loop.after(0.5, self._pause(broker))

        def undo() -> None:
            world.audit.on_created = lambda _: None
            tool.stop()

        world.audit.on_created = stall
        tool.start()
        return undo

    def _set_back_disk(self) -> Undo | None:
        """Restore a snapshot of a bookie just before a takeover, while other bookies are down."""
        world, chance = self._world, self._chance
        bookie = world.bookies[self._rotting]
        if world.config.quorums.ack_quorum < 2 or not bookie.running:
            return None  # the only copy could be lost
        if chance.random() < 0.5:
            bookie.stop(chance.random() < 0.5)
        snapshot, index = bookie.machine.snapshot(), bookie.index.crash(0)
        bookie.start()
        if COOKIE_NAME not in snapshot.files:
            return None  # the bookie has never finished starting, so its disk is empty
        others = [other for other in world.bookies if other is not bookie]
        late, gone = chance.sample(others, 2)
        if chance.random() < 0.7:
            late.stop(False)
        over: list[bool] = []

        def restore() -> None:
            if over or world.healed:
                return
            if not self._is_missed(bookie, snapshot):
                world.loop.after(RECHECK_S, restore)
                return
            bookie.stop(chance.random() < 0.5)
            if chance.random() < 0.5:
                gone.stop(chance.random() < 0.5)
            bookie.set_back(snapshot, index)
            bookie.start()
            late.start()
            world.loop.after(chance.uniform(0.0, 0.2), world.move_owner)

        def undo() -> None:
            over.append(True)
            for process in (bookie, late, gone):
                process.start()

        world.loop.after(chance.uniform(0.1, 0.5), restore)
        return undo

    def _is_missed(self, bookie: BookieProcess, snapshot: Snapshot) -> bool:
        """Return whether the bookie's mark in the metadata is ahead of the snapshot.

        The loss of data that was stored after the last reported mark cannot be detected.
        """
        node = self._world.service.tree.nodes.get(bookie_mark(bookie.name))
        if node is None:
            return False
        mark = decode_mark(node.value)
        return (mark.file, mark.offset) > snapshot.log_end
