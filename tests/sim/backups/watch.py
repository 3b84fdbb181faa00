"""Takes backups, carries the requests of their cuts, and checks what they leave in the store."""

import asyncio
import random
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from ledger.backup.manifest import Manifest, ManifestDecoder, Summary, decode_summary
from ledger.backup.participant import CutRequest, CutResponse, CutStep
from magnetar.errors import ConnectionFailed, MagnetarError
from magnetar.runtime.network import Address
from metadata.brokers import BrokerRegistration
from tests.sim.loop import SimulationError
from tests.sim.network import Side

if TYPE_CHECKING:
    from tests.sim.broker_process import BrokerProcess
    from tests.sim.cluster_world import ClusterWorld

CUT_PORT = 6660
FINISH_S = 60.0

UNDER_FAULTS = "backup with a cut before the heal"
INCREMENTAL = "backup reuses segments"
PAUSE_REPEATED = "backup repeats its pause"
BACKUP_DELETED = "older backup deleted"
RESTORED = "backup restored into a new cluster"
REQUIRED = (UNDER_FAULTS, INCREMENTAL, PAUSE_REPEATED, RESTORED)


@dataclass(slots=True)
class Backup:
    """A complete backup. Its moment is between the two states of the clients."""

    summary: Summary
    manifest: Manifest
    before: Any
    after: Any
    keys: set[str]
    is_under_faults: bool


class BackupWatch:
    """The backups of one cluster."""

    def __init__(self, world: ClusterWorld) -> None:
        self._world = world
        self._objects = world.offloads.service
        self._objects.observers.append(self._object_changed)
        self._chance = random.Random(f"{world.config.seed}/backups")
        self._counts = world.rare.counts
        self._before: dict[str, Any] = {}
        self._after: dict[str, Any] = {}
        self._cut_under_faults: set[str] = set()
        self._complete: dict[str, Backup] = {}
        """By the key of the summary."""

    @property
    def last(self) -> Backup:
        """The newest backup whose cut met faults, or else the one after the heal."""
        backups = [*self._complete.values()]
        return max(backups, key=lambda one: (one.is_under_faults, one.summary.number))

    # --- taking them ------------------------------------------------------------------------
    def start(self, keep: int) -> bool:
        """Ask a broker for a backup. Return False if none runs."""
        running = [one for one in self._world.broker_processes if one.running and one.broker]
        if running:
            process = self._chance.choice(running)
            work = self._start(process, self._chance.random() < 0.25, keep)
            self._world.loop.spawn(process.host.run_queue, work)
        return bool(running)

    async def _start(self, process: BrokerProcess, full: bool, keep: int) -> None:
        before = self._world.client_state()
        with suppress(MagnetarError):
            progress = await process.broker.parts.backups.start(full=full, keep=keep)
            self._before[progress.backup_id] = before

    async def finished(self) -> None:
        """Take a last backup, which also deletes the ledgers that waited for a failed one."""
        world, earlier = self._world, {*self._before}
        deadline_s = world.loop.time() + FINISH_S

        def is_running() -> bool:
            brokers = (one.broker for one in world.broker_processes if one.running)
            return any(one.parts.backups.tasks for one in brokers if one is not None)

        while is_running() or {x.summary.backup_id for x in self._complete.values()} <= earlier:
            if world.loop.time() > deadline_s:
                raise SimulationError(f"B1 no backup ends in {FINISH_S:g} s without faults")
            if not is_running():
                self.start(keep=0)
            await asyncio.sleep(0.2)

    # --- the cut ----------------------------------------------------------------------------
    async def serve(self, process: BrokerProcess) -> None:
        """Make a broker handle the requests of other brokers' cuts."""
        participant = process.broker.parts.cut_participant
        handle = participant.handle

        async def watched(request: CutRequest) -> CutResponse:
            self._counts[PAUSE_REPEATED] += request.step is CutStep.PAUSE and request.attempt > 1
            if request.step is CutStep.END:
                backup_id = request.cut_id.rpartition(".")[0]
                self._after.setdefault(backup_id, self._world.client_state())
                if not self._world.healed:
                    self._cut_under_faults.add(backup_id)
            return await handle(request)

        async def respond(link: Side, request: CutRequest) -> None:
            try:
                link.send_object(await watched(request))
            except MagnetarError as error:
                link.send_object(error)

        def accept(link: Side):
            spawn = partial(self._world.loop.spawn, process.host.run_queue)
            return lambda request: spawn(respond(link, request)), lambda: None

        participant.handle = watched
        await process.network.listen(Address(process.name, CUT_PORT), accept)

    async def send_cut(
        self, process: BrokerProcess, broker: BrokerRegistration, request: CutRequest
    ) -> CutResponse:
        """Until the heal, a request may be slow, or arrive after its sender has given up."""
        chance, send = self._chance, partial(_call, process, broker.address.host, request)

        async def late() -> None:
            await asyncio.sleep(chance.uniform(0.0, 1.0))
            with suppress(MagnetarError):
                await send()

        fate = 1.0 if self._world.healed else chance.random()
        if fate < 0.03:
            self._world.loop.spawn(process.host.run_queue, late())
            raise ConnectionFailed("the request is still on its way")
        if fate < (0.7 if request.step is CutStep.PAUSE else 0.15):
            await asyncio.sleep(chance.uniform(0.0, 0.3))
        return await send()

    # --- the store --------------------------------------------------------------------------
    def _fail(self, text: str) -> None:
        self._world.audit.violations.append(text)

    def _object_changed(self, key: str) -> None:
        if not key.startswith("backups/"):
            return
        if "/summaries/" in key:
            if not self._objects.is_whole(key):
                self._counts[BACKUP_DELETED] += self._complete.pop(key, None) is not None
            elif key not in self._complete:
                self._completed(key)
        elif not self._objects.is_whole(key):
            for summary_key, backup in self._complete.items():
                if key in backup.keys and self._objects.is_whole(summary_key):
                    self._fail(f"B3 backup {backup.summary.backup_id} is listed, but lost {key}")

    def _completed(self, key: str) -> None:
        objects, world = self._objects, self._world
        summary = decode_summary(objects.objects[key])
        folder, name = f"backups/{summary.series}", summary.backup_id
        if not objects.is_whole(manifest_key := f"{folder}/manifests/{name}"):
            return self._fail(f"B3 backup {name} is listed without a whole manifest")
        decoder = ManifestDecoder()
        decoder.add(objects.objects[manifest_key])
        manifest, keys = decoder.finish(), {manifest_key}
        for ledger in manifest.ledgers:
            keys |= {f"{folder}/ledgers/{ledger.ledger_id}/{one.name}" for one in ledger.segments}
            if ledger.lost and not world.injector.counts["restore_metadata"]:
                self._fail(f"B2 backup {name} lacks ledger {ledger.ledger_id}: {ledger.lost}")
        for one in sorted(one for one in keys if not objects.is_whole(one)):
            self._fail(f"B3 backup {name} is listed, but {one} is missing or damaged")
        is_under_faults = name in self._cut_under_faults
        self._counts[UNDER_FAULTS] += is_under_faults
        self._counts[INCREMENTAL] += any(keys & one.keys for one in self._complete.values())
        before, after = self._before[name], self._after[name]
        self._complete[key] = Backup(summary, manifest, before, after, keys, is_under_faults)


async def _call(process: BrokerProcess, host: str, request: CutRequest) -> CutResponse:
    inbox: asyncio.Queue[CutResponse | MagnetarError] = asyncio.Queue()
    lost = partial(inbox.put_nowait, ConnectionFailed("the link was lost"))
    link = await process.network.connect(Address(host, CUT_PORT), inbox.put_nowait, lost, 0.5)
    try:
        link.send_object(request)
        if isinstance(response := await inbox.get(), MagnetarError):
            raise response
        return response
    finally:
        link.close()
