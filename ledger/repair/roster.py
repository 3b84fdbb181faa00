"""Which bookies run, which are expected back, and which must be replaced."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from ledger.placement import Candidate
from magnetar.ids import BookieId
from magnetar.runtime.clock import Clock
from metadata.bookies import BookieDirectory, BookieRegistration, BookieRepository


@dataclass(frozen=True, slots=True)
class Roster:
    """The bookies at one moment. One that is neither running nor expected is lost."""

    running: Mapping[BookieId, BookieRegistration]
    expected: frozenset[BookieId] = frozenset()
    """Down for less than the grace period."""
    leaving: frozenset[BookieId] = frozenset()
    """Being decommissioned."""
    failing: frozenset[BookieId] = frozenset()
    """Refused the last entries that repair sent them; chosen as spares last."""

    def needs_replacement(self, bookie: BookieId) -> bool:
        """Whether its copies belong on other bookies."""
        return bookie in self.leaving or not (bookie in self.running or bookie in self.expected)

    def is_writable(self, bookie: BookieId) -> bool:
        """Whether repair may store entries on it."""
        known = self.running.get(bookie)
        return known is not None and not known.read_only and bookie not in self.leaving

    @property
    def writable(self) -> list[BookieId]:
        return list(filter(self.is_writable, self.running))

    def candidate(self, bookie: BookieId) -> Candidate:
        """Without rack and free space if it is down."""
        known = self.running.get(bookie)
        return Candidate(bookie, known.rack, known.free_bytes) if known else Candidate(bookie)

    def incarnation_of(self, bookie: BookieId) -> str | None:
        """Changes with each start; None if it is down."""
        return self.running[bookie].incarnation if bookie in self.running else None


class RosterView:
    """The roster as one process sees it. The grace period counts from when this process noticed
    that a bookie is down."""

    def __init__(
        self,
        bookies: BookieRepository,
        directory: BookieDirectory,
        clock: Clock,
        lost_after_s: float,
    ) -> None:
        self._bookies = bookies
        self._directory = directory
        self._clock = clock
        self._lost_after_s = lost_after_s
        self._down_since_s: dict[BookieId, float] = {}
        self._expected = self._leaving = frozenset[BookieId]()

    async def refresh(self) -> None:
        """Call it before the first `now`, then at intervals. Raises MetadataError."""
        known, leaving = await self._bookies.known(), await self._bookies.leaving()
        now_s = self._clock.monotonic_s()
        self._down_since_s = {
            bookie: self._down_since_s.get(bookie, now_s)
            for bookie in known
            if self._directory.get(bookie) is None
        }
        self._expected = frozenset(
            bookie
            for bookie in known
            if now_s - self._down_since_s.get(bookie, now_s) < self._lost_after_s
        )
        self._leaving = frozenset(leaving)

    def now(self) -> Roster:
        """With the registrations of this moment."""
        running = {bookie.bookie_id: bookie for bookie in self._directory.all()}
        return Roster(running, self._expected.difference(running), self._leaving)
