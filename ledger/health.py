"""Tracks the bookies that have recently failed adds of this process."""

from dataclasses import dataclass

from ledger.limits import LedgerLimits
from ledger.placement import Candidate
from magnetar.ids import BookieId
from magnetar.runtime.clock import Clock
from metadata.bookies import BookieDirectory


@dataclass(slots=True)
class _Failure:
    incarnation: str
    until_s: float
    pause_s: float


class BookieHealth:
    """Quarantines failed bookies, so that new ensembles avoid them.

    The quarantine doubles with each repeated failure, and ends early if the bookie restarts.
    """

    def __init__(self, directory: BookieDirectory, clock: Clock, limits: LedgerLimits) -> None:
        self._directory = directory
        self._clock = clock
        self._limits = limits
        self._failures: dict[BookieId, _Failure] = {}

    def failed(self, bookie: BookieId) -> None:
        """Quarantine a bookie that failed an add, unless it is already quarantined."""
        now = self._clock.monotonic_s()
        known = self._failures.get(bookie)
        limits = self._limits
        pause_s = limits.quarantine_min_s
        incarnation = self._incarnation(bookie)
        if known is not None and known.incarnation == incarnation:
            if now < known.until_s:
                return
            if now < known.until_s + limits.quarantine_max_s:
                pause_s = min(known.pause_s * 2, limits.quarantine_max_s)
        self._failures[bookie] = _Failure(incarnation, now + pause_s, pause_s)

    def writable(self, *, state: bool = False) -> list[Candidate]:
        """Return the writable bookies. Quarantined bookies, which failed recently, come last.

        If `state` is true, a bookie counts as writable if it accepts topic state, such as
        consumers' acknowledgements. A nearly full bookie refuses messages but still accepts topic
        state.
        """
        good, failed = self._split(state)
        return good + failed

    def usable(self, *, state: bool = False) -> list[Candidate]:
        """Return the writable bookies that are not quarantined."""
        return self._split(state)[0]

    def _split(self, state: bool) -> tuple[list[Candidate], list[Candidate]]:
        now = self._clock.monotonic_s()
        good: list[Candidate] = []
        failed: list[Candidate] = []
        for bookie in self._directory.writable(state=state):
            failure = self._failures.get(bookie.bookie_id)
            out = (
                failure is not None
                and now < failure.until_s
                and failure.incarnation == bookie.incarnation
            )
            (failed if out else good).append(
                Candidate(bookie.bookie_id, bookie.rack, bookie.free_bytes)
            )
        return good, failed

    def next_release_s(self) -> float | None:
        """Return the seconds until the next quarantine ends, or None without any quarantine."""
        now = self._clock.monotonic_s()
        waits = [one.until_s - now for one in self._failures.values() if one.until_s > now]
        return min(waits) if waits else None

    def _incarnation(self, bookie: BookieId) -> str:
        for registration in self._directory.all():
            if registration.bookie_id == bookie:
                return registration.incarnation
        return ""
