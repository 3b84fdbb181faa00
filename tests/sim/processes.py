"""The base class of simulated processes, and the bookie process."""

import random
from typing import TYPE_CHECKING

from bookie.identity import COOKIE_NAME
from bookie.index import IndexBatch
from bookie.limits import BookieLimits
from bookie.node import BookieNode
from bookie.settings import BookieSettings
from bookie.storage import BookieStorage
from ledger.repair.limits import RepairLimits
from magnetar.errors import MagnetarError, StorageError
from magnetar.ids import BookieId
from magnetar.runtime.network import Address
from tests.sim.clock import SimClock
from tests.sim.disk import Snapshot
from tests.sim.fence_watch import FenceWatch
from tests.sim.memory_index import MemoryIndex
from tests.sim.network import Host, SimNetwork
from tests.sim.store import SimStore

if TYPE_CHECKING:
    from tests.sim.world import World

BOOKIE_PORT = 3181


class Process:
    """A named process of the cluster. `start` and `stop` may come in any order and number."""

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.host: Host | None = None
        self.store: SimStore | None = None
        self.clock = SimClock(world.loop)
        self.life = 0
        self.wanted = False

    @property
    def running(self) -> bool:
        return self.host is not None and self.host.alive and not self.host.run_queue.paused

    @property
    def incarnation(self) -> str:
        return f"{self.name}.{self.life}"

    def chance(self) -> random.Random:
        """Return a random generator that is specific to this process and incarnation."""
        return random.Random(f"{self.world.config.seed}/{self.name}/{self.life}")

    def start(self) -> None:
        """Start a new incarnation, unless one is alive."""
        self.wanted = True
        if self.host is not None and self.host.alive:
            return
        self.life += 1
        self.world.trace.note("start", self.incarnation)
        self.host = self.world.fabric.boot(self.name)
        self.store = self.world.service.connect(self.host)
        self.begin()
        self.world.loop.spawn(self.host.run_queue, self._live())

    def stop(self, power_cut: bool = False) -> None:
        """Kill the process at once, as SIGKILL or a power cut does."""
        self.wanted = False
        self.crash(power_cut)

    def crash(self, power_cut: bool) -> None:
        host = self.host
        if host is None or not host.alive:
            return
        self.world.trace.note("stop", f"{self.incarnation} power_cut={power_cut}")
        self.world.fabric.kill(host, silent=power_cut)
        self.ended(power_cut)

    def begin(self) -> None:
        """Prepare a new incarnation, before `main` runs."""

    def ended(self, power_cut: bool) -> None:
        """Update the machine after an incarnation has ended."""

    async def main(self) -> None:
        """Run one incarnation."""
        raise NotImplementedError

    async def _live(self) -> None:
        try:
            await self.main()
        except (MagnetarError, OSError) as error:
            self.exit(f"{type(error).__name__}: {error}")

    def exit(self, why: str) -> None:
        """End the process from within, and restart it a little later as a supervisor would."""
        world, life = self.world, self.life
        world.trace.note("exit", f"{self.incarnation} {why}")
        self.crash(False)

        def again() -> None:
            if self.life == life and (self.wanted or world.healed):
                self.start()

        world.loop.after(0.3, again)


class SimIndex(MemoryIndex):
    """An index that rejects writes while it is stalled."""

    process: BookieProcess

    def write(self, batch: IndexBatch) -> None:
        if self.process.index_stalled:
            raise StorageError("the index is stalled")
        super().write(batch)

    @classmethod
    def of(cls, process: BookieProcess, survivor: MemoryIndex) -> SimIndex:
        """Wrap the index that survived a restart."""
        index = cls()
        index.__dict__.update(survivor.__dict__)
        index.process = process
        return index


class BookieProcess(Process):
    """A real node on a simulated machine."""

    def __init__(self, world: World, name: str, number: int) -> None:
        super().__init__(world, name)
        self.machine = world.machines[number]
        self.index_stalled = False
        self.index = SimIndex.of(self, MemoryIndex())
        self.node: BookieNode | None = None
        self.index_losses = 0
        self._fences = FenceWatch(world, name)

    @property
    def storage(self) -> BookieStorage | None:
        return self.node.storage if self.node is not None else None

    def begin(self) -> None:
        self.disk = self.machine.boot()

    def ended(self, power_cut: bool) -> None:
        self.machine.stop(power_cut)
        unflushed = self.index.unflushed_batches
        kept = self.machine.chance.randrange(unflushed + 1)
        self.index_losses += kept < unflushed
        self.index = SimIndex.of(self, self.index.crash(kept))
        self.node = None

    def set_back(self, snapshot: Snapshot, index: MemoryIndex) -> None:
        """Restore the disk and the index of the stopped bookie from a snapshot."""
        self.machine.set_back(snapshot)
        self.index = SimIndex.of(self, index.crash(0))
        self._fences.disk_replaced()

    async def main(self) -> None:
        assert self.host is not None and self.store is not None
        world = self.world
        file_bytes = world.config.log_file_bytes
        limits = BookieLimits(
            file_bytes=file_bytes,
            index_batch_records=8,
            # Every other incarnation indexes so late that most reads and crashes come first (R24).
            index_pause_s=0.5 if (self.life + world.bookies.index(self)) % 2 else 0.02,
            read_only_below_bytes=1,
            reserve_bytes=1,
            idle_mark_s=0.05,
            index_flush_bytes=file_bytes,
            space_check_interval_s=0.5,
            cache_bytes=world.config.bookie_cache_bytes,
        )
        rack = "first" if self is world.bookies[0] else "second"
        settings = BookieSettings(
            BookieId(self.name),
            Address(self.name, BOOKIE_PORT),
            rack=rack if world.config.has_racks else "",
            limits=limits,
            gc_interval_s=world.config.garbage_interval_s,
            mark_interval_s=0.1,
            absent_for_s=1.0,
            runs_repair=world.config.repair is not None,
            repair=world.config.repair or RepairLimits(),
            accept_loss=bool(self.machine.rotten) and COOKIE_NAME not in self.machine.files,
        )
        node = BookieNode(
            settings,
            self.store,
            SimNetwork(world.fabric, self.host),
            self.disk,
            self.index,
            self.clock,
            self.chance(),
            on_fatal=lambda error: self.exit(f"fatal: {error}"),
        )
        end_limbo = node.storage.states.end_limbo

        async def end_limbo_watched() -> bool:
            world.repair.limbo_ends(self)
            return await end_limbo()

        node.storage.states.end_limbo = end_limbo_watched
        self._fences.observe(node.storage)
        await node.start()
        self._fences.check(node.storage)
        self.node = node
