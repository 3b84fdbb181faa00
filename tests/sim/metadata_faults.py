"""Metadata faults: outages, delays, lagging replicas and restores from a backup."""

import random
from typing import TYPE_CHECKING, Any

from bookie.restore_detector import REPORTED_MARK_NAME
from metadata.bookie_marks import decode_mark
from metadata.paths import bookie_mark
from tests.sim.disk_faults import RECHECK_S, Undo, nothing
from tests.sim.store import MetadataTree

if TYPE_CHECKING:
    from tests.sim.world import World


class MetadataFaults:
    """The part of `FaultInjector` that injects metadata faults."""

    _world: World
    _chance: random.Random
    _owner_or_any: Any

    def _store_outage(self) -> Undo | None:
        service = self._world.service
        service.up = False

        def undo() -> None:
            service.up = True

        return undo

    def _expire_broker(self) -> Undo | None:
        broker = self._owner_or_any()
        if broker is None or broker.store is None:
            return None
        self._world.service.expire(broker.store)
        return nothing

    def _shared_store_delay(self) -> Undo:
        """Slow the metadata down, so that much happens while a compare-and-set is in flight."""
        times = self._world.service.times
        before = times.delay_max_s
        times.delay_max_s = 0.3

        def undo() -> None:
            times.delay_max_s = before

        return undo

    def _slow_takeover(self) -> Undo | None:
        """Start a takeover whose new ledgers are created long after their bookies were chosen."""
        if not self._world.move_owner():
            return None
        times = self._world.service.times
        times.create_delay_s = self._chance.uniform(0.8, 1.5)

        def undo() -> None:
            times.create_delay_s = 0.0

        return undo

    def _lagging_replica(self) -> Undo | None:
        """Serve stale metadata to a bookie while new ledgers are created."""
        bookie = self._chance.choice(self._world.bookies)
        store = bookie.store
        if store is None or not bookie.running:
            return None
        store.lagging = self._world.service.tree.copy()
        self._world.loop.after(0.1, self._world.move_owner)
        return store.catch_up

    def _set_back_metadata(self) -> Undo | None:
        """Stop all processes, restore an older metadata backup, and start them again.

        Between the backup and the restore, ledgers are created and ensembles change.
        """
        world, chance = self._world, self._chance
        if not hasattr(world, "set_back_metadata"):
            return None
        backup = world.service.tree.copy()
        for bookie in chance.sample(world.bookies, chance.randrange(1, 3)):
            world.loop.after(chance.uniform(0.0, 0.2), bookie.stop)
            world.loop.after(chance.uniform(0.4, 0.8), bookie.start)
        if chance.random() < 0.7:
            world.loop.after(chance.uniform(0.2, 0.8), world.move_owner)
        everyone = [*world.bookies, *world.brokers, *world.clients]
        over: list[bool] = []

        def restore() -> None:
            if over or world.healed:
                return
            if not self.is_older(backup):
                world.loop.after(RECHECK_S, restore)
                return
            over.append(True)
            for process in everyone:
                process.stop(chance.random() < 0.3)
            world.set_back_metadata(backup)
            for process in everyone:
                world.loop.after(chance.uniform(0.0, 0.5), process.start)

        def undo() -> None:
            over.append(True)
            for process in everyone:
                process.start()

        world.loop.after(1.0, restore)
        return undo

    def is_older(self, backup: MetadataTree) -> bool:
        """Return whether every disk has stored a newer mark than the backup has.

        Otherwise a bookie could not detect the restore.
        """
        for bookie in self._world.bookies:
            remembered = bookie.machine.files.get(REPORTED_MARK_NAME)
            recorded = backup.nodes.get(bookie_mark(bookie.name))
            if remembered is None or recorded is None:
                return False
            if decode_mark(bytes(remembered.content)) <= decode_mark(recorded.value):
                return False
        return True
