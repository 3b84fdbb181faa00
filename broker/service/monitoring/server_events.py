"""Records the brokers and bookies that join and leave.

Every broker logs what it sees. The history has its own list of the running servers, so only the
first broker that writes finds a difference, and a broker that starts finds what it has missed.
"""

from collections.abc import Iterable
from typing import Final

from cachetools import FIFOCache

from magnetar.admin.event_values import ClusterEvent
from magnetar.runtime.clock import Clock
from metadata.bookies import BookieDirectory, BookieRegistration, BookieRepository
from metadata.brokers import BrokerDirectory, BrokerRegistration, BrokerRepository
from metadata.event_recorder import EventRecorder, log_event
from metadata.events import MAX_EVENTS, History, Server
from metadata.store import MetadataStore

STAGGER_S: Final = 0.6
"""The delay for each broker with a lower id, so that few brokers compete for the write."""
NOTICED_LATER: Final = "this happened earlier, and was noticed only now"
_JOINED: Final = "joined"
_LEFT: Final = "left"


class ServerEvents:
    def __init__(
        self,
        *,
        store: MetadataStore,
        brokers: BrokerDirectory,
        bookies: BookieDirectory,
        recorder: EventRecorder,
        broker_id: str,
        clock: Clock,
    ) -> None:
        self._store = store
        self._brokers = brokers
        self._bookies = bookies
        self._recorder = recorder
        self._broker_id = broker_id
        self._clock = clock
        self._running: set[Server] = set()
        self._draining: set[Server] = set()
        self._seen = FIFOCache[tuple[Server, str], ClusterEvent](MAX_EVENTS)
        self._started_ms = clock.wall_ms()

    async def run(self) -> None:
        """Follow the servers and run the recorder, until cancelled."""
        others = (broker for broker in self._brokers.all() if broker.broker_id != self._broker_id)
        self._running = _servers(others, self._bookies.all())
        self._recorder.amend = self._amend
        cancels = [self._brokers.on_change(self._changed), self._bookies.on_change(self._changed)]
        try:
            self._changed()
            await self._recorder.run()
        finally:
            for cancel in cancels:
                cancel()

    def _changed(self) -> None:
        brokers = self._brokers.all()
        running = _servers(brokers, self._bookies.all())
        for server, verb in _changes(self._running, running):
            reason = "it was stopping or draining" if server in self._draining else ""
            event = _event(server, verb, self._clock.wall_ms(), reason)
            log_event(event)
            self._seen[server, verb] = event
            rank = sum(broker.broker_id < self._broker_id for broker in brokers)
            self._recorder.write_within(rank * STAGGER_S)
        self._running = running
        self._draining = _servers((broker for broker in brokers if broker.draining), ())

    async def _amend(self, history: History) -> None:
        if history.servers == self._running:
            return
        # The cached lists may be older than the history, but a read that follows it is not.
        brokers = await BrokerRepository(self._store).list()
        current = _servers(brokers, await BookieRepository(self._store).list())
        stored = tuple(history.events)
        for server, verb in _changes(history.servers, self._running):
            if (server in current) == (verb == _JOINED):
                # A missed change dates from this broker's start, but follows the server's last one.
                times_ms = [event.time_ms + 1 for event in stored if event.subject == server.name]
                missed = _event(server, verb, max([self._started_ms, *times_ms]), NOTICED_LATER)
                history.events.append(self._seen.get((server, verb), missed))
                history.servers ^= {server}


def _servers(
    brokers: Iterable[BrokerRegistration], bookies: Iterable[BookieRegistration]
) -> set[Server]:
    return {
        *(
            Server("broker", broker.broker_id, broker.incarnation, str(broker.address))
            for broker in brokers
        ),
        *(
            Server("bookie", bookie.bookie_id, bookie.incarnation, str(bookie.address))
            for bookie in bookies
        ),
    }


def _changes(before: set[Server], after: set[Server]) -> list[tuple[Server, str]]:
    left = [(server, _LEFT) for server in sorted(before - after)]
    return left + [(server, _JOINED) for server in sorted(after - before)]


def _event(server: Server, verb: str, time_ms: int, reason: str) -> ClusterEvent:
    return ClusterEvent(
        time_ms=time_ms,
        kind=f"{server.role}_{verb}",
        subject=server.name,
        address=server.address,
        reason=reason,
    )
