"""The phases of one seed: start a cluster, inject faults, heal, drain, and check the result."""

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from ledger.wire import AddRequest
from magnetar.errors import LedgerError, MagnetarError
from metadata.cluster import ClusterKeys, initialize_cluster
from tests.sim.audit import MetadataAudit
from tests.sim.backups.watch import Backup, BackupWatch
from tests.sim.clock import SimClock
from tests.sim.config import Config
from tests.sim.disk import Machine
from tests.sim.faults import FaultInjector
from tests.sim.history import History, Place
from tests.sim.loop import SimLoop, SimulationError
from tests.sim.network import Fabric
from tests.sim.objects.watch import OffloadWatch
from tests.sim.processes import BookieProcess, Process
from tests.sim.rare_states import RareStates
from tests.sim.repair_watch import RepairWatch
from tests.sim.store import MetadataService, SimStore
from tests.sim.trace import Trace
from tests.sim.values import Values

LIVENESS_LIMIT_S = 60.0
"""The virtual time after the heal within which the publish target must be reached."""


@dataclass(slots=True)
class Outcome:
    """The result of one seed, which passed if `violations` is empty."""

    seed: int
    workload: str
    violations: list[str]
    acknowledged: int
    faults: Counter[str]
    rare: Counter[str]
    digest: str
    virtual_s: float
    steps: int
    trace: list[str] = field(default_factory=list)


class World:
    """The simulated machines of one seed. Subclasses add brokers, clients and final checks."""

    def __init__(
        self, config: Config, keep_trace: bool = False, shared: tuple[SimLoop, Trace] | None = None
    ) -> None:
        """Build the machines. Several clusters in one run pass a `shared` loop and trace."""
        self.config = config
        seed = config.seed
        loop = SimLoop(random.Random(f"{seed}/loop"), step_limit=1_500_000)
        self.loop, self.trace = shared or (loop, Trace(loop, keep_trace))
        self.fabric = Fabric(self.loop, random.Random(f"{seed}/network"), self.trace, config.links)
        self.service = MetadataService(
            self.loop, random.Random(f"{seed}/metadata"), self.trace, self.fabric, config.store
        )
        self.audit = MetadataAudit(self.service.tree, config.quorums.ack_quorum)
        self.values = Values()
        self.history = History()
        self.rare = RareStates(self)
        self.service.on_request = self.rare.request_sent
        self.service.on_reply = self.rare.request_done
        self.machines = [
            Machine(self.loop, random.Random(f"{seed}/disk{n}"), self.trace, f"k{n}", config.disks)
            for n in range(config.bookie_count)
        ]
        for machine in self.machines:
            machine.obeys_dsync = config.obeys_dsync
        self.bookies: list[BookieProcess] = [
            BookieProcess(self, f"k{n}", n) for n in range(config.bookie_count)
        ]
        self.repair = RepairWatch(self)
        self.brokers: list[Process] = []
        self.clients: list[Process] = []
        self.healed = False
        self.quiet = False
        """Whether publishing is paused."""
        self.on_add: Callable[[str, AddRequest], None] = lambda _host, _request: None
        """Called for each entry that a host sends to a bookie."""
        self.injector = FaultInjector(self, random.Random(f"{seed}/faults"))
        self.violations: list[str] = []
        self.keys = ClusterKeys()
        self.offloads: OffloadWatch | None = None
        self.backups: BackupWatch | None = None

    # --- for the faults ---------------------------------------------------------------------
    def owner_process(self) -> Process | None:
        """Return the broker that owns the topic, if any."""
        return None

    def move_owner(self) -> bool:
        """Make another broker the owner while the old one runs. Return whether that is possible."""
        return False

    def dismiss_owner(self, *, stop: bool) -> Callable[[], None] | None:
        """Drain or stop the owner. Return a function that resumes it, or None without an owner."""
        return None

    def enough_published(self) -> bool:
        return self.healed and len(self.history.acks) >= self.config.publish_target

    # --- the run ----------------------------------------------------------------------------
    def run(self) -> Outcome:
        """Run the seed. Errors of the simulated program become violations instead of exceptions."""
        try:
            self.loop.run_until_complete(self._phases())
        except SimulationError as error:
            self.violations.append(f"I22 {type(error).__name__}: {error}")
        except (AssertionError, MagnetarError, LedgerError) as error:
            self.violations.append(f"{type(error).__name__} in the world: {error!r}")
        return Outcome(
            self.config.seed,
            self.config.workload,
            self._all_violations(),
            len(self.history.acks),
            self.injector.counts,
            self.rare.collect(),
            self.trace.digest,
            self.loop.time(),
            self.loop.steps,
            self.trace.lines or [],
        )

    def _all_violations(self) -> list[str]:
        return (
            self.audit.violations
            + self.values.violations
            + self.history.violations
            + self.violations
            + [f"unhandled {error}" for error in self.loop.errors]
        )

    async def _phases(self) -> None:
        await self.prepare()
        for process in self.bookies + self.brokers + self.clients:
            process.start()
        self.injector.schedule(self.config.faults)
        if self.offloads is not None:
            self.offloads.plan_long_outage()
        await asyncio.sleep(self.config.fault_phase_s)
        await self.injector.complete()
        self.heal()
        if self.offloads is not None:
            await self.offloads.end_long_outage()
        await self.within("the publish target is reached", LIVENESS_LIMIT_S, self.target_reached)
        await self.drain()
        await self.finish_offloading()
        self.trace.note("checks")
        await self.check()
        if self.backups is not None:
            await self.check_restore(self.backups.last)

    async def finish_offloading(self) -> None:
        """Wait until all that is due is offloaded, and no unneeded object is left."""
        if self.backups is not None:
            await self.backups.finished()
        if self.offloads is not None:
            await self.offloads.finished()

    async def prepare(self) -> None:
        """Set up the metadata before the first process starts."""
        await self.initialize()

    async def initialize(self) -> SimStore:
        """Create the cluster's record, and return the operator's session."""
        loss, self.config.store.loss_chance = self.config.store.loss_chance, 0.0
        store = self.service.connect(self.fabric.boot("operator"))
        chance = random.Random(f"{self.config.seed}/cluster")
        cluster = await initialize_cluster(
            store, random_bytes=chance.randbytes, clock=SimClock(self.loop)
        )
        self.keys.update(cluster)
        self.config.store.loss_chance = loss
        return store

    def target_reached(self) -> bool:
        return self.enough_published() and self.settled()

    def settled(self) -> bool:
        """Return whether every published message has an outcome."""
        return True

    async def drain(self) -> None:
        """Wait until the consumers have received every message."""

    async def check(self) -> None:
        """Run the final checks, and add their findings to `violations`."""

    def client_state(self) -> Any:
        """Return what the clients know now, for `check_restore`."""

    async def check_restore(self, backup: Backup) -> None:
        """Restore the backup into a new cluster, if the workload can check the result."""

    def heal(self) -> None:
        """End all faults, so that every process runs and every link works."""
        self.healed = True
        self.quiet = False
        self.trace.note("heal")
        self.injector.heal()
        self.config.store.loss_chance = 0.0
        self.config.store.delay_max_s = min(self.config.store.delay_max_s, 0.005)
        self.config.disks.slow_chance = 0.0
        if self.offloads is not None:
            self.offloads.service.delay_max_s = 0.002
        for machine in self.machines:
            machine.full = machine.fail_next_sync = False
            machine.slow_s = 0.0
            machine.on_append = None
        for process in self.bookies + self.brokers + self.clients:
            process.start()

    async def within(self, what: str, limit_s: float, holds: Any) -> None:
        """Wait for a condition, and raise SimulationError after `limit_s` of virtual time."""
        deadline_s = self.loop.time() + limit_s
        while not holds():
            if self.loop.time() > deadline_s:
                raise SimulationError(f"{what}: not within {limit_s:g} s after the heal")
            await asyncio.sleep(0.05)

    def note_read(self, reader: str, place: Place, body: bytes) -> None:
        """Record a read, and check that the entry's content has never changed."""
        self.values.check(reader, place.ledger_id, place.entry_id, body)
        self.read_places.setdefault(place, reader)

    @property
    def read_places(self) -> dict[Place, str]:
        return self.history.read_places

    def stop_everything(self) -> None:
        """Stop all processes after the checks."""
        for process in self.bookies + self.brokers + self.clients:
            with contextlib.suppress(Exception):
                process.stop()
