"""Remembers the brokers that have disappeared, because the metadata keeps no trace of them."""

from typing import Final, NamedTuple

from magnetar.runtime.clock import Clock
from metadata.brokers import BrokerDirectory, BrokerRegistration

KEPT_MS: Final = 3_600_000


class Departure(NamedTuple):
    broker: BrokerRegistration
    time_ms: int


class Departures:
    """The brokers that left within the last hour without draining, and were not replaced.

    A broker that is stopped drains first, so it does not count. Each broker that joins cancels one
    departure, because a restarted container may have a new id.
    """

    def __init__(self, directory: BrokerDirectory, clock: Clock) -> None:
        self._directory = directory
        self._clock = clock
        self._running: dict[str, BrokerRegistration] = {}
        self._gone: dict[str, Departure] = {}

    def all(self) -> list[Departure]:
        oldest_ms = self._clock.wall_ms() - KEPT_MS
        self._gone = {name: one for name, one in self._gone.items() if one.time_ms > oldest_ms}
        return list(self._gone.values())

    def brokers_changed(self) -> None:
        before, self._running = self._running, {one.broker_id: one for one in self._directory.all()}
        for name, broker in before.items():
            if name not in self._running and not broker.draining:
                self._gone[name] = Departure(broker, self._clock.wall_ms())
        joined = self._running.keys() - before.keys()
        replacements = len(joined - self._gone.keys())
        left = [one for one in self.all() if one.broker.broker_id not in joined]
        self._gone = {one.broker.broker_id: one for one in left[replacements:]}
