"""Determines which formats every process of the cluster can read.

Each process registers with a level. A format of a higher level is written only once all registered
processes can read it, so that two releases can run at the same time during an upgrade.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, Protocol

from magnetar.runtime.clock import Clock

FIRST_LEVEL: Final = 1
"""The formats of release 0.1.0, which registers without a level."""
SUSPECTS: Final = 2
"""Adds state records of messages that a consumer had when it was lost."""
LEDGER_PAGES: Final = 3
"""Adds topic records with the oldest ledgers in separate pages."""
STORED_ROLES: Final = 4
"""Adds to a subscription's options the roles of the client that chose its dead-letter topic."""
REPAIR: Final = 5
"""Adds bookies that repair ledgers, and that can be decommissioned while they run."""
HAND_OFF: Final = 6
"""Adds brokers that hand topics over, and that respect draining and placement policies."""
REPLICATION: Final = 7
"""Adds copies from other clusters to logs and schedules, and the state records about them."""
TOPIC_SUBSCRIPTIONS: Final = 8
"""Adds subscriptions that are stored once for all partitions of a topic."""
SOURCE_DETAILS: Final = 8
"""Adds batch sizes, and the partitions that each producer uses, to the deduplication state."""
VERIFIED_REPLICATION: Final = 9
"""Adds the state with which a replication link compares what its two ends hold."""
EVEN_PLACEMENT: Final = 9
"""Adds brokers that choose the broker for an unowned topic by BLAKE2 instead of CRC32."""
LEVEL: Final = VERIFIED_REPLICATION
"""The newest formats that this release reads."""

NO_BOUND: Final = 1 << 30
GONE_S: Final = 600.0
"""The time after which a stopped process is assumed not to return with its old release."""


class HasLevel(Protocol):
    """A registration of a bookie or broker, which states the level that the process reads."""

    @property
    def level(self) -> int: ...


def common_level(processes: Iterable[HasLevel]) -> int:
    """Return the highest level that all processes read, or FIRST_LEVEL if there are none."""
    return min((process.level for process in processes), default=FIRST_LEVEL)


class SteadyLevel:
    """The common level of the cluster, with a delay before it rises.

    It rises only `GONE_S` after the oldest process has stopped, because that process may be
    restarting and must still be able to read everything.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._level = self._last = NO_BOUND
        self._held_s = 0.0

    def hold(self, level: int, gone_s: float) -> None:
        """Hold the level at `level`, as if a process of that level had stopped `gone_s` ago."""
        self._level, self._last = level, NO_BOUND
        self._held_s = self._clock.monotonic_s() - gone_s

    def update(self, processes: Collection[HasLevel]) -> int:
        """Return the current level. Also call this whenever a process registers or stops."""
        if not processes:
            return FIRST_LEVEL
        now_s = self._clock.monotonic_s()
        if self._last <= self._level:
            self._held_s = now_s  # no change since the last call
        self._last = common_level(processes)
        if self._last <= self._level or now_s - self._held_s >= GONE_S:
            self._level = self._last
        return self._level


def level_field(level: int) -> dict[str, int]:
    """Return the `level` field for a registration. It is omitted for FIRST_LEVEL, as in 0.1.0."""
    return {} if level == FIRST_LEVEL else {"level": level}
