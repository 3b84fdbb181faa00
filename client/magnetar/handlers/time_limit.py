"""Cancels and reports the handler calls that take too long."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from typing import Final

from magnetar.handlers.runs import RUN_S, Run

GRACE_S: Final = 5.0
"""A call that is still running this long after its cancellation counts as stuck."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class TimeLimit:
    """The time that each call may take. An overdue call that goes on is marked as stuck."""

    limit_s: float
    cancels: bool

    def watch(self, run: Run, name: str) -> None:
        """Start one timer for a whole run, whose last call begins within `RUN_S`."""
        self._check_after(self.limit_s + RUN_S, run, name)

    def _check_after(self, delay_s: float, run: Run, name: str) -> None:
        run.watchdog = asyncio.get_running_loop().call_later(delay_s, self._check, run, name)

    def _check(self, run: Run, name: str) -> None:
        if not run.is_in_call:
            return
        if run.timed_out_after_s is not None:
            obstacle = "it has ignored its cancellation"
        elif run.thread_id is not None:
            obstacle = "a thread cannot be cancelled"
        elif not self.cancels:
            obstacle = "it has no timeout_s that would cancel it"
        else:
            obstacle = ""
        _log.log(
            logging.ERROR if obstacle else logging.WARNING,
            "%s: the handler of %s has taken more than %g s, %s. It is at:\n%s",
            name,
            str(run),
            self.limit_s,
            f"and {obstacle}; the worker is unhealthy until the call ends"
            if obstacle
            else "and is cancelled",
            run.stack(),
        )
        if obstacle:
            run.is_stuck = True
        else:
            run.timed_out_after_s = self.limit_s
            run.task.cancel()
            self._check_after(GRACE_S, run, name)
