"""A client of brokers of release 0.4.0, which do not list their peers."""

from __future__ import annotations

from itertools import count

import pytest

from magnetar import Client
from server.local.process_cluster import ProcessCluster
from tests.releases import unpack

pytestmark = pytest.mark.extended


@pytest.fixture
def cluster(tmp_path):
    with ProcessCluster(tmp_path / "cluster", environment=unpack("0.4.0", tmp_path)) as started:
        yield started


async def test_an_owner_that_the_client_has_met_replaces_the_killed_broker(cluster):
    listed = cluster.broker_addresses[0]
    async with Client(f"magnetar://{listed}") as client:
        producers = {}
        for number in count():
            owner = await client._connections.owner_of(f"t-{number}")
            producers[owner.address] = await client.create_producer(f"t-{number}")
            if len(producers) == 2:
                break

        cluster.kill(cluster.broker_at(listed))

        assert await producers[listed].send(b"x")
        assert await client.admin.tenants.list()
