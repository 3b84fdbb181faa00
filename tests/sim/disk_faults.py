"""Faults of disks: slow, full, failing, rotten, wiped, retired, or set back.

Only one bookie of a run rots or is set back, so the copies lost stay below the ack quorum.
"""

from __future__ import annotations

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
LOOK_AGAIN_S = 0.05


def nothing() -> None:
    return None


class DiskFaults:
    """The part of the `FaultInjector` that strikes disks."""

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
        """Damage old data of the one rotting bookie; half of the time it restarts at once."""
        if self._world.config.quorums.ack_quorum < 2:
            return None  # the only copy could be hit
        machine = self._world.machines[self._rotting]
        if not machine.rot():
            return None
        bookie = self._world.bookies[self._rotting]
        if bookie.running and self._chance.random() < 0.5:
            return self._stop(bookie, power_cut=self._chance.random() < 0.5)
        return nothing

    def _wipe_disk(self) -> Undo | None:
        """The rotting bookie comes back with a new, empty disk."""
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
        """All bookies of an idle ledger are away for so long that they count as lost."""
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
        """Idle writers notice no failure, so their open ledgers are left to repair."""
        self._world.quiet = True
        return lambda: setattr(self._world, "quiet", False)

    def _decommission(self) -> Undo | None:
        """An operator retires a bookie that the ensembles can do without."""
        world = self._world
        if len(world.bookies) <= world.config.quorums.ensemble_size:
            return None
        world.repair.leaving = self._chance.choice(world.bookies).name
        Decommission(world, "decommission").start()
        return nothing

    def _fsck(self) -> Undo:
        """An operator deletes orphans, and brokers stall between creating and listing a ledger."""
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
        """An operator restores a snapshot of a bookie, taken while it ran or stopped, just when a
        successor must recover and other bookies are late."""
        world, chance = self._world, self._chance
        bookie = world.bookies[self._rotting]
        if world.config.quorums.ack_quorum < 2 or not bookie.running:
            return None  # the only copy could be lost
        if chance.random() < 0.5:
            bookie.stop(chance.random() < 0.5)
        snapshot, index = bookie.machine.snapshot(), bookie.index.crash(0)
        bookie.start()
        if COOKIE_NAME not in snapshot.files:
            return None  # no start ever finished: nobody keeps a copy of an empty disk
        others = [other for other in world.bookies if other is not bookie]
        late, gone = chance.sample(others, 2)
        if chance.random() < 0.7:
            late.stop(False)
        over: list[bool] = []

        def restore() -> None:
            if over or world.healed:
                return
            if not self._is_missed(bookie, snapshot):
                world.loop.after(LOOK_AGAIN_S, restore)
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
        """Whether the bookie told of more than the snapshot holds. What it stored since it told
        last, nobody could miss."""
        node = self._world.service.tree.nodes.get(bookie_mark(bookie.name))
        if node is None:
            return False
        mark = decode_mark(node.value)
        return (mark.file, mark.offset) > snapshot.log_end
