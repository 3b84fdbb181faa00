"""Keeps a new replicated topic from being partitioned in one cluster and plain in another.

Such a topic could never be replicated. Different numbers of partitions do no harm, because
replication adds the missing ones.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from cachetools import TTLCache

from broker.peers.directory import CALL_S
from broker.topic.replication.link import Dialer, TopicShape
from magnetar.errors import (
    ConnectionFailed,
    MagnetarError,
    OperationTimeout,
    ResourceExists,
    TopicNotFound,
)
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName
from tenants.policies import TopicPolicies

if TYPE_CHECKING:  # the simulator runs the catalog, and must not load gRPC
    from broker.peers.links import PeerLinks

UNREACHABLE_S: Final = 30.0
"""For how long creations that can do without a peer's answer do not wait for it again."""
MAX_PEERS: Final = 1_000

_log = logging.getLogger(__name__)


def usual_partitions(policies: TopicPolicies) -> int:
    """Return the partitions of a topic that is created on first use."""
    return 0 if policies.global_order else policies.auto_create_partitions


class PeerTopics:
    """Asks the peers before a topic is created, and tells them if they would choose differently.

    While a peer is unreachable, only the active cluster chooses. If there is none, every cluster
    creates topics in the usual shape only.
    """

    def __init__(self, links: PeerLinks, dialer: Dialer, clock: Clock) -> None:
        self._links = links
        self._dialer = dialer
        self._unreachable = TTLCache[str, None](MAX_PEERS, UNREACHABLE_S, clock.monotonic_s)

    async def partitions_for(self, name: TopicName, policies: TopicPolicies) -> int:
        """Return the partitions of a topic that is created on first use."""
        usual = usual_partitions(policies)
        found = await self._find(name, policies, usual)
        return usual if found is None else found[1]

    async def check(self, name: TopicName, policies: TopicPolicies, partitions: int) -> bool:
        """Return whether a peer has the topic. Raises ResourceExists if it has the other shape."""
        found = await self._find(name, policies, partitions)
        if found is not None and bool(found[1]) != bool(partitions):
            peer, theirs = found
            shape = f"with {theirs:,} partition(s)" if theirs else "without partitions"
            raise ResourceExists(
                f"{name.full} is replicated, and already exists in cluster {peer} {shape}; create"
                " it in the same shape, or delete it there first"
            )
        return found is not None

    async def announce(self, shape: TopicShape, policies: TopicPolicies) -> None:
        """Create the topic at the peers now, if a first use there would give it the other shape."""

        async def create(peer: str) -> None:
            try:
                async with asyncio.timeout(CALL_S):
                    await self._dialer.create_topic(peer, shape)
            except (MagnetarError, TimeoutError) as error:
                _log.info("replication will create %s at %s later: %r", shape.name, peer, error)

        if not _is_usual(shape.partitions, policies):
            reachable = [peer for peer in self._peers(policies) if peer not in self._unreachable]
            await asyncio.gather(*map(create, sorted(reachable)))

    async def _find(
        self, name: TopicName, policies: TopicPolicies, wanted: int
    ) -> tuple[str, int] | None:
        """Return a peer that has the topic, and its partitions there.

        Raises ConnectionFailed if a peer that may have chosen another shape does not answer.
        """
        peers = self._peers(policies)
        if policies.active_cluster in policies.clusters:
            needed = peers & {policies.active_cluster}
        else:
            needed = set() if _is_usual(wanted, policies) else peers
        asked = [peer for peer in sorted(peers) if peer in needed or peer not in self._unreachable]
        calls = [asyncio.create_task(self._ask(peer, name)) for peer in asked]
        failure = None
        try:
            for call in asyncio.as_completed(calls):
                peer, found = await call
                if isinstance(found, int):
                    return peer, found
                if found is not None and peer in needed:
                    failure = ConnectionFailed(
                        f"cannot create {name.full}: cluster {peer} may have it in another shape,"
                        f" and does not answer: {found}; try again, or fail over with --force if"
                        f" {peer} is lost"
                    )
        finally:
            for task in calls:
                task.cancel()
        if failure is not None:
            raise failure
        return None

    def _peers(self, policies: TopicPolicies) -> set[str]:
        return {*policies.clusters} - {self._links.own_name}

    async def _ask(self, peer: str, name: TopicName) -> tuple[str, int | MagnetarError | None]:
        """Return the peer with its topic's partitions, an error, or None if it lacks the topic."""
        try:
            return peer, (await self._links.admin(peer).topics.get(name.full)).partitions
        except TopicNotFound:
            return peer, None
        except MagnetarError as error:
            if isinstance(error, ConnectionFailed | OperationTimeout):
                self._unreachable[peer] = None
            return peer, error


def _is_usual(partitions: int, policies: TopicPolicies) -> bool:
    return bool(partitions) == bool(usual_partitions(policies))
