"""Tracks which bookies are running, which are expected back, and which must be replaced."""

from collections.abc import Mapping
from dataclasses import dataclass

from ledger.placement import Candidate
from magnetar.ids import BookieId
from magnetar.runtime.clock import Clock
from metadata.bookies import BookieDirectory, BookieRegistration, BookieRepository


@dataclass(frozen=True, slots=True)
class Roster:
    """A snapshot of the cluster's bookies.

    A bookie that is down is in `expected` during a grace period. After that, it counts as lost.
    """

    running: Mapping[BookieId, BookieRegistration]
    expected: frozenset[BookieId] = frozenset()
    """The bookies that are down but expected back, because their grace period has not expired."""
    leaving: frozenset[BookieId] = frozenset()
    """The bookies that are being decommissioned."""
    failing: frozenset[BookieId] = frozenset()
    """The bookies that recently failed to store copied entries. Repair chooses them last."""

    def needs_replacement(self, bookie: BookieId) -> bool:
        """Return whether the bookie is lost or being decommissioned, so its data must be moved."""
        return bookie in self.leaving or not (bookie in self.running or bookie in self.expected)

    def is_writable(self, bookie: BookieId) -> bool:
        """Return whether repair may store entries on the bookie."""
        known = self.running.get(bookie)
        return known is not None and not known.read_only and bookie not in self.leaving

    @property
    def writable(self) -> list[BookieId]:
        return list(filter(self.is_writable, self.running))

    def candidate(self, bookie: BookieId) -> Candidate:
        """Return the bookie as a placement candidate.

        If the bookie is down, its rack and free space are unknown and are left empty.
        """
        known = self.running.get(bookie)
        return Candidate(bookie, known.rack, known.free_bytes) if known else Candidate(bookie)

    def incarnation_of(self, bookie: BookieId) -> str | None:
        """Return the id that changes with each start of the bookie, or None if it is down."""
        return self.running[bookie].incarnation if bookie in self.running else None


class RosterView:
    """Tracks, for one process, which bookies are running, down or being decommissioned.

    A bookie counts as lost once it has been down for a grace period. The period starts when this
    process notices that the bookie is down.
    """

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
        """Reload from the metadata store which bookies exist and which are being decommissioned.

        Call this before the first call of `now`, and then periodically. Raises MetadataError.
        """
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
        """Return a snapshot of the cluster's bookies, based on their current registrations."""
        running = {bookie.bookie_id: bookie for bookie in self._directory.all()}
        return Roster(running, self._expected.difference(running), self._leaving)
