"""Tracks how fast bookies answer the reads of this process, and limits speculative reads."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from ledger.limits import LedgerLimits
from magnetar.ids import BookieId
from magnetar.runtime.clock import Clock

WAIT_FACTOR: Final = 3
"""A read is late after this many times the usual latency of the fastest other bookie."""
LATENCY_WEIGHT: Final = 0.2
MAX_PAUSE_FACTOR: Final = 8
"""A bookie that stays slow is tried again after at most this many times `quarantine_min_s`."""
SPECULATION_BURST: Final = 3.0
SPECULATIONS_PER_READ: Final = 0.05
SPECULATIONS_PER_S: Final = 0.5
MAX_BOOKIES: Final = 4_096
"""Above this, the bookie that has been known for longest is forgotten."""


@dataclass(frozen=True, slots=True)
class _Suspicion:
    since_s: float
    pause_s: float

    def holds_at(self, now_s: float) -> bool:
        return now_s < self.since_s + self.pause_s


class ReadHealth:
    """The usual latency of each bookie, and the *suspects*, which failed a read or were slow."""

    def __init__(self, clock: Clock, limits: LedgerLimits) -> None:
        self._clock = clock
        self._limits = limits
        self._latencies_s: dict[BookieId, float] = {}
        self._suspicions: dict[BookieId, _Suspicion] = {}
        self._speculations = SPECULATION_BURST
        self._refilled_s = clock.monotonic_s()

    def suspects(self) -> list[BookieId]:
        """Return the bookies that reads should try last."""
        if not self._suspicions:
            return []
        now_s = self._clock.monotonic_s()
        return [bookie for bookie, known in self._suspicions.items() if known.holds_at(now_s)]

    def suspect(self, bookie: BookieId) -> None:
        """Make reads try the bookie last for a while, and for longer if it has not recovered."""
        now_s = self._clock.monotonic_s()
        pause_s = self._limits.quarantine_min_s
        if (known := self._suspicions.get(bookie)) is not None:
            if known.holds_at(now_s):
                return
            pause_s = min(2 * known.pause_s, MAX_PAUSE_FACTOR * pause_s)
        self._suspicions[bookie] = _Suspicion(since_s=now_s, pause_s=pause_s)
        if len(self._suspicions) > MAX_BOOKIES:
            del self._suspicions[next(iter(self._suspicions))]

    def wait_s(self, asked: BookieId, ensemble: Iterable[BookieId]) -> float:
        """Return how long to wait for a bookie before asking another.

        Its own latency does not count, or readers would get used to a slow bookie.
        """
        known = self._latencies_s
        others_s = [known[bookie] for bookie in ensemble if bookie != asked and bookie in known]
        return max(self._limits.speculative_read_min_s, WAIT_FACTOR * min(others_s, default=0.0))

    def answered(self, bookie: BookieId, *, sent_s: float, latency_s: float, is_late: bool) -> None:
        """Record a reply that had entries."""
        self._record(bookie, latency_s)
        self._speculations += SPECULATIONS_PER_READ
        known = self._suspicions.get(bookie)
        if known is not None and not is_late and sent_s > known.since_s:
            del self._suspicions[bookie]

    def abandoned(self, bookie: BookieId, waited_s: float) -> None:
        """Record a request whose reply is no longer needed, and would have taken longer."""
        if waited_s > self._latencies_s.get(bookie, 0.0):
            self._record(bookie, waited_s)

    def claim_speculation(self) -> bool:
        """Return whether the budget allows a speculative read, and if so, count it."""
        now_s = self._clock.monotonic_s()
        earned = (now_s - self._refilled_s) * SPECULATIONS_PER_S
        self._refilled_s = now_s
        self._speculations = min(self._speculations + earned, SPECULATION_BURST)
        if self._speculations < 1:
            return False
        self._speculations -= 1
        return True

    def _record(self, bookie: BookieId, latency_s: float) -> None:
        usual_s = self._latencies_s.get(bookie, latency_s)
        self._latencies_s[bookie] = usual_s + LATENCY_WEIGHT * (latency_s - usual_s)
        if len(self._latencies_s) > MAX_BOOKIES:
            del self._latencies_s[next(iter(self._latencies_s))]
