"""Keeps two sites from redriving the same replicated dead letters (G19).

The subscription that stores a redrive's progress is replicated. So while the sites are in contact,
any of them may redrive. Without contact, only the site that is responsible for a letter does.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from broker.topic.replication.replica import Replica
from broker.topic.state.origin_map import cluster_of
from magnetar.errors import ConsumerBusy

if TYPE_CHECKING:
    from broker.topic.replication.topic_replication import TopicReplication

POLL_S: Final = 0.05
MAX_CONNECT_S: Final = 5.0
"""How long a redrive waits for links that may just be opening."""


class RedriveSites:
    """Serves one redrive. `on_wait` is called regularly during a wait, and may raise an error."""

    def __init__(
        self,
        replication: TopicReplication,
        replica: Replica,
        subscription: str,
        patience_s: float,
        on_wait: Callable[[], None],
    ) -> None:
        self._replication = replication
        self._replica = replica
        self._name = subscription
        self._patience_s = patience_s
        self._on_wait = on_wait
        self._has_contact: bool | None = None

    @property
    def is_replicated(self) -> bool:
        return bool(self._replication.routes) and self._replica.is_listed

    async def begin(self) -> None:
        """Wait for the progress of a redrive at another site. Raises ConsumerBusy."""
        if not await self._until(lambda: not self._busy_peers(), self._patience_s):
            raise ConsumerBusy(
                f"cannot redrive {self._replica.topic.name}: a redrive in cluster"
                f" {self._busy_peers()[0]} is still being replicated; redrive there, or try again"
                " later"
            )

    async def obstacle(self, ordinal: int) -> str:
        """Return why this site must leave the letter at an ordinal alone, or ""."""
        if not self.is_replicated or not (responsible := self._other_responsible(ordinal)):
            return ""
        if await self._finds_contact():
            return ""
        return (
            f"this site is not in contact with all others, so cluster {responsible} may redrive"
            " the same dead letters; redrive there, or if that site is lost, first run `magnetar"
            " admin clusters failover` with --force"
        )

    async def home(self, ordinal: int) -> str:
        """Return the site at which a letter has failed, or "" if it is this one or is lost."""
        replica = self._replica
        if not self.is_replicated or not (origin := self._if_other(self._origin(ordinal))):
            return ""
        is_active = replica.topic.policies.active_cluster == replica.site.peers.own_name
        return "" if is_active and not await self._finds_contact() else origin

    async def _finds_contact(self) -> bool:
        if self._has_contact is None:
            wait_s = min(self._patience_s / 2, MAX_CONNECT_S)
            self._has_contact = await self._until(self._is_in_contact, wait_s)
            await self.begin()
        return self._has_contact

    async def finish(self) -> None:
        """Wait until the connected peers have the progress. After a timeout, `begin` stops them."""
        await self._until(lambda: not self._is_pending(), self._patience_s)

    def _other_responsible(self, ordinal: int) -> str:
        """Return the active cluster, or else the letter's origin, unless that is this cluster."""
        return self._if_other(self._replica.topic.policies.active_cluster or self._origin(ordinal))

    def _origin(self, ordinal: int) -> str:
        run = self._replica.state.log.at(ordinal)
        return "" if run is None else cluster_of(run.ledger.origin)

    def _if_other(self, cluster: str) -> str:
        is_other = cluster != self._replica.site.peers.own_name and self._replica.lists(cluster)
        return cluster if is_other else ""

    def _busy_peers(self) -> list[str]:
        links = self._replication.receiver.links
        return [peer for peer, link in links.items() if link.withholds.get(self._name)]

    def _is_in_contact(self) -> bool:
        inbound = [one for one in self._replication.receiver.links.values() if one.is_listed]
        return (
            bool(inbound)
            and all(self._name in one.withholds for one in inbound)
            and all(one.connected for one in self._replication.peers())
        )

    def _is_pending(self) -> bool:
        return any(
            lag.name == self._name and lag.pending_acknowledgements
            for link in self._replication.peers()
            if link.connected and self._replication.is_heard_by(link.cluster)
            for lag in link.subscriptions
        )

    async def _until(self, condition: Callable[[], bool], wait_s: float) -> bool:
        clock = self._replica.clock
        end_s = clock.monotonic_s() + wait_s
        while not (holds := condition()) and clock.monotonic_s() < end_s:
            self._on_wait()
            await clock.sleep(POLL_S)
        return holds
