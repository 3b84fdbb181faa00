"""A list of ledgers to process, with retries for those that fail."""

import logging
from collections.abc import Awaitable, Callable, Iterable

from ledger.repair.limits import RepairLimits
from magnetar.errors import LedgerNotFound, MagnetarError
from magnetar.ids import LedgerId
from metadata.batching import BATCH_SIZE, in_batches
from serverlib.background_work import BackgroundWork

_log = logging.getLogger(__name__)


class Worklist:
    """Calls `visit` for the ledgers in batches, and retries those for which the call failed.

    The pause before the next retries doubles as long as every call fails.
    """

    def __init__(
        self,
        name: str,
        visit: Callable[[LedgerId], Awaitable[None]],
        background: BackgroundWork,
        limits: RepairLimits,
        batch_size: int = BATCH_SIZE,
    ) -> None:
        self._name = name
        self._visit = visit
        self._background = background
        self._clock = background.clock
        self._limits = limits
        self._batch_size = batch_size
        self._pause_s = self._due_s = 0.0
        self.remaining: list[LedgerId] = []

    def replace(self, ledger_ids: Iterable[LedgerId]) -> None:
        """Replace the remaining ledgers with these, and reset the backoff."""
        self.remaining = list(ledger_ids)
        self._pause_s = self._due_s = 0.0

    async def work(
        self,
        is_outdated: Callable[[], bool] = lambda: False,
        *,
        is_urgent: Callable[[LedgerId], bool] = lambda _ledger_id: False,
    ) -> None:
        """Visit each remaining ledger once, unless the backoff has not expired yet.

        The work ends early if `is_outdated` returns true between two batches. A batch with a
        ledger that `is_urgent` does not give way to clients.
        """
        if self._clock.monotonic_s() < self._due_s:
            return
        failed: list[LedgerId] = []
        example = ""
        batch_size = min(self._batch_size, self._limits.records_per_second)
        batch: list[LedgerId] = []
        job = self._background.begin(
            items_per_second=self._limits.records_per_second,
            is_urgent=lambda: any(map(is_urgent, batch)) or is_outdated(),
        )
        for start in range(0, len(self.remaining), batch_size):
            batch[:] = self.remaining[start : start + batch_size]
            await job.step(len(batch))
            if start and is_outdated():
                self.replace([*self.remaining[start:], *failed])
                return
            async for ledger_id, problem in in_batches(self._try, batch):
                if problem is not None:
                    failed.append(ledger_id)
                    example = f"ledger {ledger_id}: {problem}"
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
