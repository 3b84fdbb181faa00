"""Retries adds that a bookie refused because it was overloaded.

A refusal is not treated as a bookie failure at first. Under heavy load, all bookies would otherwise
fail at once, and the ensemble changes would add even more load. The bookie fails only if it keeps
refusing an add for `overload_timeout_s`, or falls `slow_bookie_bytes` behind the other bookies,
in one ledger or in all ledgers of this process together.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from ledger.limits import LedgerLimits
from ledger.wire import AddRequest, Status
from ledger.writer import Target
from magnetar.ids import BookieId
from magnetar.links.backoff import Backoff
from magnetar.runtime.clock import Clock

NEVER_REFUSED: Final = -1.0


async def retry_while_overloaded(
    status: Status, add: Callable[[], Awaitable[Status]], clock: Clock, limits: LedgerLimits
) -> Status:
    """Return the final status of an add that has no writer, given that of its first attempt."""
    backoff = Backoff(None, limits.overload_pause_min_s, limits.overload_pause_max_s)
    deadline_s = clock.monotonic_s() + limits.overload_timeout_s
    while status is Status.OVERLOADED and clock.monotonic_s() < deadline_s:
        await clock.sleep(backoff.next_s())
        status = await add()
    return status


class HeldAdd(NamedTuple):
    """An add that waits to be retried, because an overloaded bookie refused it.

    `deadline_s` is a monotonic time. If the bookie still refuses the add at that time, the bookie
    counts as failed.
    """

    target: Target
    request: AddRequest
    deadline_s: float
    late_bytes: int


class Overload:
    """Holds a writer's adds that overloaded bookies refused, and resends them after a backoff."""

    def __init__(
        self,
        clock: Clock,
        limits: LedgerLimits,
        late_bytes: Counter[BookieId],
        resend: Callable[[HeldAdd], None],
    ) -> None:
        self._clock = clock
        self._limits = limits
        self._late_bytes = late_bytes
        self._resend = resend
        self._held: list[HeldAdd] = []
        self._pause_s = limits.overload_pause_min_s
        self._timer: asyncio.TimerHandle | None = None

    def hold(
        self, target: Target, request: AddRequest, deadline_s: float, *, is_confirmed: bool
    ) -> bool:
        """Queue a refused add for a retry. Return False instead if the bookie counts as failed."""
        now_s = self._clock.monotonic_s()
        limits = self._limits
        if deadline_s == NEVER_REFUSED:
            deadline_s = now_s + limits.overload_timeout_s
        elif now_s >= deadline_s:
            return False
        # Producers wait for unconfirmed entries, but nothing else limits the confirmed ones.
        late_bytes = len(request.body) if is_confirmed else 0
        if self._late_bytes[target.bookie] + late_bytes > limits.slow_bookie_bytes:
            return False
        self._late_bytes[target.bookie] += late_bytes
        self._held.append(HeldAdd(target, request, deadline_s, late_bytes))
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
        for add in self._take_all():
            self._resend(add)

    def _take_all(self) -> list[HeldAdd]:
        held, self._held = self._held, []
        for add in held:
            self._late_bytes[add.target.bookie] -= add.late_bytes
        return held

    def cancel(self) -> None:
        """Discard all queued adds."""
        self._take_all()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
