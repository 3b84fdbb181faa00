"""Schedules a server's background work, such as audits and scans, so that clients come first.

All routine work of a server shares one budget of CPU time, which grows at a share of the elapsed
time. The share depends on what else the server does, and is never 0. Urgent work, which restores a
missing copy or frees a full disk, does not wait for the budget.
"""

import math
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Final

from magnetar.runtime.clock import Clock, yield_to_loop
from serverlib.in_turns import ITEMS_PER_TURN
from serverlib.throttle import Throttle

IDLE_SHARE: Final = 0.5
SERVING_SHARE: Final = 0.1
"""The share while clients use the server."""
MIN_SHARE: Final = 0.02
"""The share while the server has just started, topics load, or urgent work runs."""
STARTING_S: Final = 15.0
"""How long a server that has just started expects its clients to return."""
LINGER_S: Final = 3.0
"""How long a sign of other work counts. Loads come in waves, and a client's requests have gaps."""
BURST_CPU_S: Final = 0.25
"""The budget that can be saved up, so that a small cluster's work never waits."""
MAX_ITEM_CPU_S: Final = 0.005
MAX_STEP_CPU_S: Final = 0.1
"""The process also serves clients while a step waits for I/O, so its cost is an overestimate."""
TURN_CPU_S: Final = 0.02
"""A job uses this much before it waits, so that one with small steps gets its part too."""
CHECK_INTERVAL_S: Final = 0.25
MIN_WAIT_S: Final = 0.01


class _Activity:
    """Notices other work by a count that it increases."""

    def __init__(self, count: Callable[[], int]) -> None:
        self._count = count
        self._seen = 0
        self._seen_s = -math.inf
        self._until_s = -math.inf

    def is_recent(self, now_s: float) -> bool:
        count = self._count()
        if count != self._seen:
            # After a long gap between two calls, the change may be old.
            is_new = now_s - self._seen_s <= LINGER_S
            self._until_s = now_s + (LINGER_S if is_new else 4 * CHECK_INTERVAL_S)
        self._seen = count
        self._seen_s = now_s
        return now_s < self._until_s


class BackgroundWork:
    """The scheduler of one server.

    `requests` returns a count that grows while clients are served, and `loads` one that grows
    while many topics load. `cpu_s` returns the CPU time of the process. Without it, elapsed time
    counts instead, as the simulator needs.
    """

    def __init__(
        self,
        clock: Clock,
        *,
        cpu_s: Callable[[], float] | None = None,
        requests: Callable[[], int] = int,
        loads: Callable[[], int] = int,
    ) -> None:
        self.clock = clock
        self.cpu_s = cpu_s or clock.monotonic_s
        self._requests = _Activity(requests)
        self._loads = _Activity(loads)
        self._granted_s = BURST_CPU_S
        self._spent_s = 0.0
        self._updated_s = clock.monotonic_s()
        self._min_share_until_s = -math.inf

    def server_started(self) -> None:
        self._min_share_until_s = self.clock.monotonic_s() + STARTING_S

    def begin(
        self, *, items_per_second: float = math.inf, is_urgent: Callable[[], bool] = bool
    ) -> Job:
        """Begin one round of work. `items_per_second` also limits urgent work."""
        return Job(self, Throttle(self.clock, items_per_second), is_urgent)

    async def wait_for_loads(self, *, max_wait_s: float) -> None:
        """Postpone work whose cost no step shows, because it runs in other tasks."""
        until_s = self.clock.monotonic_s() + max_wait_s
        while (now_s := self.clock.monotonic_s()) < until_s and self._loads.is_recent(now_s):
            await self.clock.sleep(2 * CHECK_INTERVAL_S)

    async def spend(self, cpu_s: float, is_urgent: Callable[[], bool], *, waits: bool) -> None:
        """Count the cost of a step. If it `waits`, return at the job's next turn."""
        if is_urgent():
            until_s = self.clock.monotonic_s() + LINGER_S
            self._min_share_until_s = max(self._min_share_until_s, until_s)
            return
        self._grant()
        self._spent_s += cpu_s
        needed_s = self._spent_s
        while waits and not is_urgent():
            share = self._grant()
            wait_s = (needed_s - self._granted_s) / share
            if wait_s < MIN_WAIT_S:
                return
            await self.clock.sleep(min(wait_s, CHECK_INTERVAL_S))

    def _grant(self) -> float:
        """Add a share of the elapsed time to the budget, and return that share."""
        now_s = self.clock.monotonic_s()
        share = self._share(now_s)
        granted_s = self._granted_s + (now_s - self._updated_s) * share
        self._granted_s = min(granted_s, self._spent_s + BURST_CPU_S)
        self._updated_s = now_s
        return share

    def _share(self, now_s: float) -> float:
        is_serving = self._requests.is_recent(now_s)
        if self._loads.is_recent(now_s) or now_s < self._min_share_until_s:
            return MIN_SHARE
        return SERVING_SHARE if is_serving else IDLE_SHARE


class Job:
    """One round of background work, which calls `step` after each small part."""

    def __init__(
        self, scheduler: BackgroundWork, throttle: Throttle, is_urgent: Callable[[], bool]
    ) -> None:
        self._scheduler = scheduler
        self._throttle = throttle
        self._is_urgent = is_urgent
        self._resumed_cpu_s = scheduler.cpu_s()
        self._turn_cpu_s = 0.0

    async def step(self, items: int = 1) -> None:
        """Report the work on so many items, such as records, and wait for the next turn."""
        used_s = self._scheduler.cpu_s() - self._resumed_cpu_s
        cost_s = min(used_s, items * MAX_ITEM_CPU_S, MAX_STEP_CPU_S)
        await yield_to_loop()
        await self._throttle.spend(items)
        self._turn_cpu_s += cost_s
        if ends_turn := self._turn_cpu_s >= TURN_CPU_S:
            self._turn_cpu_s = 0.0
        await self._scheduler.spend(cost_s, self._is_urgent, waits=ends_turn)
        self._resumed_cpu_s = self._scheduler.cpu_s()

    async def each[Item](self, items: Iterable[Item]) -> AsyncIterator[Item]:
        """Yield items that need no I/O, in steps of many. They must not change."""
        for number, item in enumerate(items, 1):
            yield item
            if number % ITEMS_PER_TURN == 0:
                await self.step(ITEMS_PER_TURN)
