"""Decides to which peers a cluster sends, and whether it passes on other clusters' messages.

Messages from one cluster reach another by exactly one path (G2).
"""

from typing import NamedTuple

from broker.topic.state.origin_map import HERE, cluster_of
from tenants.policies import ReplicationTopology, TopicPolicies


class ReplicationRoute(NamedTuple):
    peer: str
    ring: bool = False

    def carries(self, origin: str) -> bool:
        return origin == HERE or (self.ring and cluster_of(origin) not in (self.peer, HERE))


def routes_of(policies: TopicPolicies, own_name: str) -> list[ReplicationRoute]:
    """Return the routes on which this cluster sends a topic's messages to peers.

    If this cluster is not in the `replication_clusters` policy, it sends to every listed cluster
    but receives nothing.
    """
    names = policies.clusters
    is_ring = policies.replication_topology is ReplicationTopology.RING and len(names) > 2
    if is_ring and own_name in names:
        return [ReplicationRoute(names[(names.index(own_name) + 1) % len(names)], ring=True)]
    return [ReplicationRoute(name) for name in names if name != own_name]
