"""Tracks the clusters that send their own messages, and notices when one stops doing so (G9)."""

from collections import Counter
from collections.abc import Iterable

from broker.topic.replication.replica import Replica
from magnetar.concurrency.waiters import Waiters


class Suppliers:
    """The other clusters that the policy lists, or that have a link to this topic.

    The messages of any other cluster reach a peer only if this cluster relays them. Nothing here is
    stored, because the first link after a load compares anyway.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._known: set[str] = set()
        self._departures: Counter[str] = Counter()
        self._changed = Waiters()

    def __contains__(self, cluster: str) -> bool:
        return cluster in self._known

    def follow(self, linked: Iterable[str]) -> None:
        """Apply the current policy. `linked` are the clusters whose copies may still be stored."""
        replica = self._replica
        known = {*replica.topic.policies.clusters, *linked} - {replica.site.peers.own_name}
        departed, self._known = self._known - known, known
        for cluster in sorted(departed):
            self.note_departure(cluster)

    def note_departure(self, cluster: str) -> None:
        """Note that this topic may have messages of `cluster` that nobody sends to the peers."""
        self._departures[cluster] += 1
        self._changed.wake()

    def departures(self) -> Counter[str]:
        return self._departures.copy()

    def departed_since(self, earlier: Counter[str]) -> list[str]:
        """Return the clusters that have left since a call of `departures`, and not returned."""
        return sorted(cluster for cluster in self._departures - earlier if cluster not in self)

    async def until_departure(self, earlier: Counter[str]) -> None:
        """Wait until `departed_since` has named a cluster for the time of a heartbeat.

        A running cluster opens a new link within that time, and then sends its messages itself.
        """
        while True:
            while not self.departed_since(earlier):
                await self._changed.wait()
            await self._replica.clock.sleep(self._replica.limits.heartbeat_s)
            if self.departed_since(earlier):
                return
