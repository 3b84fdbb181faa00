"""Runs the real `decommission` and `fsck` tools while other faults are active."""

from contextlib import suppress

from ledger.bookie_client import FramedBookieClient
from ledger.repair.assembly import RepairParts
from ledger.repair.copying import CopyCounters
from magnetar.errors import MagnetarError
from metadata.bookies import BookieRepository
from metadata.cluster import ClusterKeys, read_cluster
from server.tools.decommission import decommission
from server.tools.fsck import fsck
from server.tools.orphans import ORPHAN_AFTER_MS
from tests.sim.network import SimNetwork
from tests.sim.processes import Process


class _Tool(Process):
    """An operator's tool, which is restarted after an error."""

    async def connect(self) -> RepairParts:
        keys, chance = ClusterKeys(), self.chance()
        keys.update(await read_cluster(self.store))
        directory = BookieRepository(self.store).directory()
        await directory.start()
        network = SimNetwork(self.world.fabric, self.host)
        client = FramedBookieClient(network, directory.address, keys, self.clock, chance)
        parts = RepairParts(
            self.store,
            directory,
            client,
            self.clock,
            chance,
            self.world.config.repair,
            CopyCounters(),
        )
        await parts.roster.refresh()
        return parts


class Decommission(_Tool):
    """Decommissions a bookie but keeps its cookie, since the final checks need every bookie."""

    async def main(self) -> None:
        parts, watch = await self.connect(), self.world.repair
        parts.bookies.forget = lambda _: self.clock.sleep(0)
        await decommission(parts, watch.leaving, lambda _: None)
        watch.decommission_ends()


class Fsck(_Tool):
    """Runs fsck with a fast clock, so that only its creator's session protects a ledger (R21)."""

    async def main(self) -> None:
        self.clock.skew_ms = 2 * ORPHAN_AFTER_MS
        parts = await self.connect()
        while not self.world.healed:
            with suppress(MagnetarError):
                await fsck(parts, repair=True, discard=True)
            await self.clock.sleep(0.05)
