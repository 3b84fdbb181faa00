"""Retries adds that a bookie refused because it was overloaded.

A refusal is not treated as a bookie failure at first. Under heavy load, all bookies would otherwise
fail at once, and the ensemble changes would add even more load. The bookie fails only if it keeps
refusing an add for `overload_timeout_s`, or falls `slow_bookie_bytes` behind the other bookies.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from ledger.limits import LedgerLimits
from ledger.wire import AddRequest
from ledger.writer import Target
from magnetar.runtime.clock import Clock

NEVER_REFUSED: Final = -1.0


class HeldAdd(NamedTuple):
    """An add that waits to be retried, because an overloaded bookie refused it.

    `deadline_s` is a monotonic time. If the bookie still refuses the add at that time, the bookie
    counts as failed.
    """

    target: Target
    request: AddRequest
    deadline_s: float


class Overload:
    """Holds a writer's adds that overloaded bookies refused, and resends them after a backoff."""

    def __init__(
        self, clock: Clock, limits: LedgerLimits, resend: Callable[[HeldAdd], None]
    ) -> None:
        self._clock = clock
        self._limits = limits
        self._resend = resend
        self._held: list[HeldAdd] = []
        self._pause_s = limits.overload_pause_min_s
        self._timer: asyncio.TimerHandle | None = None

    def hold(self, target: Target, request: AddRequest, deadline_s: float) -> bool:
        """Queue a refused add for a retry. Return False instead if its deadline has passed."""
        now_s = self._clock.monotonic_s()
        limits = self._limits
        if deadline_s == NEVER_REFUSED:
            deadline_s = now_s + limits.overload_timeout_s
        elif now_s >= deadline_s:
            return False
        self._held.append(HeldAdd(target, request, deadline_s))
        if self._timer is None:
            # Wait longer each time repeated adds are refused again.
            again = deadline_s < now_s + limits.overload_timeout_s
            self._pause_s = (
                min(self._pause_s * 2, limits.overload_pause_max_s)
                if again
                else limits.overload_pause_min_s
            )
            self._timer = asyncio.get_running_loop().call_later(self._pause_s, self._send_again)
        return True

    def _send_again(self) -> None:
        self._timer = None
        held, self._held = self._held, []
        for add in held:
            self._resend(add)

    def cancel(self) -> None:
        """Discard all queued adds."""
        self._held.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
