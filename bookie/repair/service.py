"""Runs the repair jobs of one bookie."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import NoReturn

from bookie.repair.auditor import Auditor
from bookie.repair.disk_check import DiskCheck
from bookie.repair.limbo import LimboRepair
from bookie.repair.rejoining import Rejoining
from bookie.repair.scrubber import Scrubber
from bookie.repair.status import RepairStatus
from bookie.storage import BookieStorage
from ledger.repair.assembly import RepairParts
from magnetar.errors import MagnetarError
from magnetar.ids import BookieId, LedgerId
from metadata.events import Kind
from metadata.polled_nodes import PolledFolders

_log = logging.getLogger(__name__)


class RepairService:
    """Runs each repair job in its own task, so that a days-long scrub does not block other jobs."""

    def __init__(
        self,
        bookie_id: BookieId,
        storage: BookieStorage,
        disk_check: DiskCheck,
        parts: RepairParts,
        status: RepairStatus,
        folders: PolledFolders,
    ) -> None:
        self._bookie_id = bookie_id
        self._storage = storage
        self._parts = parts
        parts.repairer.on_repaired = self._record_repair
        rejoining = Rejoining(bookie_id, storage, parts)
        self._jobs = {
            "roster": self.follow_roster,
            "audit": Auditor(bookie_id, parts, status, storage.background, folders).run_once,
            "limbo": LimboRepair(bookie_id, storage.states, parts, storage.background).run_once,
            "damage": disk_check.replace_reported,
            "catch-up": rejoining.catch_up,
            "report": rejoining.report_unclaimed,
            "scrub": Scrubber(bookie_id, storage, disk_check, parts, status).run_once,
        }

    async def follow_roster(self) -> None:
        """Reload the list of bookies, and become read-only if this one is being decommissioned.

        Call this once before `run`. Raises MetadataError.
        """
        await self._parts.roster.refresh()
        self._storage.space.set_leaving(self._bookie_id in self._parts.roster.now().leaving)

    async def run(self) -> None:
        """Run the repair jobs until cancelled."""
        await asyncio.gather(
            *(self._repeat(name, run_once) for name, run_once in self._jobs.items()),
            self._parts.events.run(),
        )

    def _record_repair(
        self, ledger_id: LedgerId, replaced: frozenset[BookieId], duration_s: float
    ) -> None:
        former = ", ".join(sorted(replaced))
        is_leaving = replaced <= self._parts.roster.now().leaving
        cause = f"the {'decommission' if is_leaving else 'failure'} of {former}"
        self._parts.events.record(
            Kind.REPAIR,
            self._bookie_id,
            former=former,
            reason=f"{cause} required new copies" if replaced else "copies were missing",
            example=str(ledger_id),
            duration_s=duration_s,
            series=cause,
        )

    async def _repeat(self, name: str, run_once: Callable[[], Awaitable[None]]) -> NoReturn:
        last_problem = ""
        while True:
            await self._parts.clock.sleep(self._parts.limits.check_interval_s)
            try:
                await run_once()
                last_problem = ""
            except MagnetarError as error:
                if str(error) != last_problem:
                    _log.warning("repair (%s) is postponed: %s", name, error)
                last_problem = str(error)
            except Exception:
                _log.exception("repair (%s) failed and will be retried", name)
