"""A list of ledgers to process, with retries for those that fail."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from ledger.repair.limits import RepairLimits
from ledger.repair.throttle import Throttle
from magnetar.errors import LedgerNotFound, MagnetarError
from magnetar.ids import LedgerId
from magnetar.runtime.clock import Clock
from metadata.batching import BATCH_SIZE, in_batches

ROUTINE_PAUSE_FACTOR: Final = 4
"""After a batch of routine work, the next one waits this many times as long as that one took."""
MAX_ROUTINE_PAUSE_S: Final = 1.0

_log = logging.getLogger(__name__)


class Worklist:
    """Calls `visit` for the ledgers in batches, and retries those for which the call failed.

    The pause before the next retries doubles as long as every call fails.
    """

    def __init__(
        self,
        name: str,
        visit: Callable[[LedgerId], Awaitable[None]],
        clock: Clock,
        limits: RepairLimits,
        batch_size: int = BATCH_SIZE,
    ) -> None:
        self._name = name
        self._visit = visit
        self._clock = clock
        self._limits = limits
        self._batch_size = batch_size
        self._throttle = Throttle(clock, limits.records_per_second)
        self._pause_s = self._due_s = 0.0
        self.remaining: list[LedgerId] = []

    def replace(self, ledger_ids: Iterable[LedgerId]) -> None:
        """Replace the remaining ledgers with these, and reset the backoff."""
        self.remaining = list(ledger_ids)
        self._pause_s = self._due_s = 0.0

    async def work(
        self, is_outdated: Callable[[], bool] = lambda: False, *, is_routine: bool = False
    ) -> None:
        """Visit each remaining ledger once, unless the backoff has not expired yet.

        The work ends early if `is_outdated` returns true between two batches. Routine work slows
        down when the cluster is busy, as it is after a restart, when clients need it most.
        """
        if self._clock.monotonic_s() < self._due_s:
            return
        failed: list[LedgerId] = []
        example = ""
        batch_size = min(self._batch_size, self._limits.records_per_second)
        batch_s = 0.0
        for start in range(0, len(self.remaining), batch_size):
            if start and is_routine:
                await self._clock.sleep(min(ROUTINE_PAUSE_FACTOR * batch_s, MAX_ROUTINE_PAUSE_S))
            if start and is_outdated():
                self.replace([*self.remaining[start:], *failed])
                return
            batch = self.remaining[start : start + batch_size]
            await self._throttle.spend(len(batch))
            began_s = self._clock.monotonic_s()
            async for ledger_id, problem in in_batches(self._try, batch):
                if problem is not None:
                    failed.append(ledger_id)
                    example = f"ledger {ledger_id}: {problem}"
            batch_s = self._clock.monotonic_s() - began_s
        if failed:
            _log.warning(
                "%s: %d ledgers are left to retry, such as %s", self._name, len(failed), example
            )
        doubled_s = max(2 * self._pause_s, self._limits.check_interval_s)
        stalled = len(failed) == len(self.remaining)
        self._pause_s = min(doubled_s, self._limits.audit_interval_s) if stalled else 0.0
        self._due_s = self._clock.monotonic_s() + self._pause_s
        self.remaining = failed

    async def _try(self, ledger_id: LedgerId) -> str | None:
        """Visit a ledger. If it must be retried, return the reason."""
        try:
            await self._visit(ledger_id)
        except LedgerNotFound:
            return None
        except MagnetarError as error:
            return str(error)
        return None
