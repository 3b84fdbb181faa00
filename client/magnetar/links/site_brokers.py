"""What a client knows about the brokers of one site. It does no I/O."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

MAX_REMEMBERED: Final = 64
"""The limit per site. Above it, the broker that was named longest ago is forgotten."""
FORGET_AFTER_S: Final = 600.0
"""How long a broker is remembered after it has left the cluster or stopped responding."""
RETRY_AFTER_S: Final = 2.0
"""How long other brokers are preferred to one that keeps failing."""


@dataclass(slots=True)
class _Health:
    failures: int = 0
    failed_s: float = -math.inf
    missing_since_s: float = math.inf


class SiteBrokers:
    """A site's addresses in the service URL (`listed`), and its other brokers (`remembered`)."""

    def __init__(self, listed: tuple[str, ...]) -> None:
        self.listed = {address: _Health() for address in listed}
        self.remembered: dict[str, _Health] = {}
        self.cluster_id = ""
        self.substitute = ""
        """The remembered broker that takes the requests while no listed one does."""

    def __contains__(self, address: str) -> bool:
        return address in self.listed or address in self.remembered

    def identify(self, address: str, cluster_id: str) -> None:
        """Record the cluster at an address. Only a listed address can change the site's cluster."""
        if address in self.listed and cluster_id and cluster_id != self.cluster_id:
            self.cluster_id = cluster_id
            self.remembered.clear()
            self.substitute = ""

    def remember(self, address: str) -> None:
        health = self.remembered.pop(address, _Health())
        health.missing_since_s = math.inf
        self.remembered[address] = health
        if len(self.remembered) > MAX_REMEMBERED:
            self.forget(next(iter(self.remembered)))

    def forget(self, address: str) -> None:
        self.remembered.pop(address, None)
        if address == self.substitute:
            self.substitute = ""

    def mark_missing(self, *, running: Sequence[str], now_s: float) -> None:
        for address, health in self.remembered.items():
            if address not in running:
                health.missing_since_s = min(health.missing_since_s, now_s)

    def failed(self, address: str, now_s: float) -> None:
        health = self._health_of(address)
        health.failures += 1
        health.failed_s = now_s
        health.missing_since_s = min(health.missing_since_s, now_s)
        if address == self.substitute:
            self.substitute = ""

    def responded(self, address: str, now_s: float) -> None:
        """Record a response. Brokers expire only here, so an outage of all of them forgets none."""
        if address in self.listed:
            self.listed[address] = _Health()
            self.substitute = ""
        else:
            self.remembered[address] = _Health()
        for other, health in list(self.remembered.items()):
            if now_s - health.missing_since_s >= FORGET_AFTER_S:
                self.forget(other)

    def has_failed(self, address: str) -> bool:
        return self._health_of(address).failures > 0

    def keeps_failing(self, address: str, now_s: float) -> bool:
        health = self._health_of(address)
        return health.failures > 1 and now_s - health.failed_s < RETRY_AFTER_S

    def candidates(self, now_s: float) -> list[str]:
        """Return the remembered brokers that are worth a probe, the most promising first."""
        found = (one for one in reversed(self.remembered) if not self.keeps_failing(one, now_s))
        return sorted(found, key=lambda one: self.remembered[one].failed_s)

    def _health_of(self, address: str) -> _Health:
        return self.listed.get(address) or self.remembered[address]
