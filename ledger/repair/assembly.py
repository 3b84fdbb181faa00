"""Puts the parts of repair together, for a bookie or an operator's command."""

from random import Random

from ledger.bookie_client import BookieClient
from ledger.driver import LedgerStore
from ledger.repair.copying import Copier, CopyCounters
from ledger.repair.limits import RepairLimits
from ledger.repair.repairer import Repairer
from ledger.repair.roster import RosterView
from magnetar.runtime.clock import Clock
from metadata.bookies import BookieDirectory, BookieRepository
from metadata.event_recorder import EventRecorder
from metadata.ledgers import LedgerRepository
from metadata.store import MetadataStore


class RepairParts:
    """The components that re-replicate ledgers. They start no background tasks.

    The caller owns the bookie directory and the bookie client, and must call `roster.refresh`
    periodically.
    """

    def __init__(
        self,
        store: MetadataStore,
        directory: BookieDirectory,
        client: BookieClient,
        clock: Clock,
        random: Random,
        limits: RepairLimits,
        counters: CopyCounters,
    ) -> None:
        self._client = client
        self._counters = counters
        self.store = store
        self.clock = clock
        self.limits = limits
        self.events = EventRecorder(store, clock)
        self.bookies = BookieRepository(store)
        self.records = LedgerRepository(store)
        self.ledgers = LedgerStore(self.records, directory, client, clock, random)
        self.roster = RosterView(self.bookies, directory, clock, limits.lost_after_s)
        self.copier = self.copier_at(limits.rate_bytes)
        self.repairer = Repairer(
            self.records, self.ledgers, self.copier, self.roster.now, limits.close_timeout_s
        )

    def copier_at(self, bytes_per_second: float) -> Copier:
        """Return a new copier with its own rate limit."""
        return Copier(
            client=self._client,
            range_reader=self.ledgers.range_reader,
            roster=self.roster.now,
            counters=self._counters,
            clock=self.clock,
            limits=self.ledgers.limits,
            bytes_per_second=bytes_per_second,
        )
