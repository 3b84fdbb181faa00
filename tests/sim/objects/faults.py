"""Faults of the object store, and faults of a broker at the steps of an upload."""

import random
from typing import TYPE_CHECKING, Any

from tests.sim.config import PlannedFault
from tests.sim.disk_faults import RECHECK_S, Undo, nothing
from tests.sim.network import Host
from tests.sim.objects.store import DENYING, DOWN, FULL, SLOW_LISTING, UNRELIABLE, WRONG_BYTES
from tests.sim.store import STORE_HOST

if TYPE_CHECKING:
    from tests.sim.world import World


class ObjectFaults:
    """The part of `FaultInjector` that disturbs offloading."""

    _world: World
    _chance: random.Random
    _block: Any

    def _planned_for_objects(self) -> list[PlannedFault]:
        world = self._world
        if world.offloads is None:
            return []
        return [
            PlannedFault(share * world.config.fault_phase_s, kind, lasts_s)
            for share, kind, lasts_s in world.offloads.plan.faults
        ]

    def _objects_are(self, fault: str) -> Undo:
        faults = self._world.offloads.service.faults
        faults[fault] += 1
        return lambda: faults.subtract([fault])

    def _objects_down(self) -> Undo:
        return self._objects_are(DOWN)

    def _objects_full(self) -> Undo:
        return self._objects_are(FULL)

    def _objects_denied(self) -> Undo:
        return self._objects_are(DENYING)

    def _slow_listing(self) -> Undo:
        return self._objects_are(SLOW_LISTING)

    def _unreliable_objects(self) -> Undo:
        return self._objects_are(UNRELIABLE)

    def _wrong_bytes(self) -> Undo:
        return self._objects_are(WRONG_BYTES)

    def _damage_object(self) -> Undo:
        """Damage the next object that is between its first and its second check."""
        offloads, over = self._world.offloads, []

        def strike() -> None:
            if over:
                return
            if keys := offloads.awaiting_second_check():
                offloads.service.damage(self._chance.choice(keys))
            else:
                self._world.loop.after(RECHECK_S, strike)

        strike()
        return lambda: over.append(True)

    def _back_up(self) -> Undo | None:
        return nothing if self._world.backups.start(self._chance.choice((0, 1, 2))) else None

    def _strike_at_upload(self) -> Undo:
        """Kill, pause or replace the broker that sends the next put."""
        world, undo = self._world, []

        def strike(host: Host) -> None:
            broker = next((one for one in world.brokers if one.host is host), None)
            if world.healed or broker is None or not broker.running:
                return
            fate = self._chance.random()
            if fate < 0.3:
                broker.stop()
                world.loop.after(0.2, broker.start)
                return
            if fate < 0.6:
                world.loop.pause(host.run_queue)
                undo.append(lambda: world.loop.resume(host.run_queue))
            world.move_owner()

        def end() -> None:
            world.offloads.service.on_put = None
            for step in undo:
                step()

        world.offloads.service.on_put = strike
        return end

    def _strike_at_offload(self) -> Undo:
        """Lose the response to the write that names an object, and replace the writer."""
        world, undo = self._world, []

        def strike(owner: str) -> None:
            undo.append(self._block([(STORE_HOST, owner)]))
            world.loop.after(self._chance.uniform(0.0, 0.1), world.move_owner)
            world.loop.after(self._chance.uniform(0.2, 0.6), end)

        def end() -> None:
            world.offloads.on_named = None
            while undo:
                undo.pop()()

        world.offloads.on_named = strike
        return end
