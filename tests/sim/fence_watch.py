"""Checks that a bookie still has each confirmed fence after a restart (R9).

A lost fence loses a message only if the old writer then reaches an ack quorum, which few seeds do.
"""

from typing import TYPE_CHECKING

from bookie.ledger_state import LedgerState
from bookie.ledger_table import Ledger
from bookie.storage import BookieStorage
from magnetar.ids import LedgerId

if TYPE_CHECKING:
    from tests.sim.world import World


class FenceWatch:
    """Observes one bookie across its restarts, and adds to the world's violations."""

    def __init__(self, world: World, bookie: str) -> None:
        self._world, self._bookie = world, bookie
        self._confirmed: set[LedgerId] = set()

    def observe(self, storage: BookieStorage) -> None:
        """Record the fences that this incarnation confirms."""
        fence = storage.states.fence

        async def fence_watched(ledger: Ledger) -> bool:
            if confirmed := await fence(ledger):
                self._confirmed.add(ledger.ledger_id)
            return confirmed

        storage.states.fence = fence_watched

    def disk_replaced(self) -> None:
        self._confirmed.clear()

    def check(self, storage: BookieStorage) -> None:
        """Check a bookie that has replayed its log."""
        for ledger_id in sorted(self._confirmed & self._world.audit.ledgers.keys()):
            if not _is_fenced(storage, ledger_id):
                self._world.violations.append(
                    f"R9 {self._bookie} lost its confirmed fence of ledger {ledger_id} in a restart"
                )


def _is_fenced(storage: BookieStorage, ledger_id: LedgerId) -> bool:
    """Return whether normal adds are refused. Loading the ledger would change the run."""
    if (ledger := storage._table.loaded(ledger_id)) is not None:
        return ledger.fenced
    stored = storage.index.state(ledger_id)
    state = LedgerState() if stored is None else LedgerState.decode(stored)
    return state.fenced or state.deleted or ledger_id <= storage.states.node_state.fence_ceiling
