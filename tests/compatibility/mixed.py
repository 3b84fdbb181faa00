"""Clusters of an earlier release, and replication with them."""

from __future__ import annotations

from itertools import permutations

import pytest

from server.local.process_cluster import ProcessCluster
from tests.releases import unpack

NAMESPACE = "public/default"


@pytest.fixture(scope="module")
def old_cluster(tmp_path_factory):
    tree = tmp_path_factory.mktemp("release")
    environment = unpack("0.3.0", tree)
    with ProcessCluster(tree / "cluster", brokers=1, environment=environment, amqp=True) as cluster:
        yield cluster


async def join(clients, urls, source) -> None:
    for name in clients:
        await clients[name].admin.clusters.rename(name)
    for name, other in permutations(clients):
        await clients[name].admin.clusters.create(other, urls[other])
    policies = {"replication_clusters": "old,new", "active_cluster": source}
    await clients[source].admin.policies.set(policies, namespace=NAMESPACE)
