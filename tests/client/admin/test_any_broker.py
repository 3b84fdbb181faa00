"""Administration calls while brokers are down."""

from unittest.mock import AsyncMock, Mock

import pytest

from magnetar import Client
from magnetar.admin.any_broker import AnyBroker
from magnetar.errors import ConnectionFailed, MagnetarError
from magnetar.links.stream import LinkLost
from magnetar.wire import admin_pb2 as pb
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually


@pytest.mark.parametrize("addresses", [["up", "down"], ["down", "up"]])
async def test_a_broker_that_is_down_does_not_hide_the_cause(
    addresses: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def give_up(failure: MagnetarError) -> None:
        raise failure

    errors = {"up": ConnectionFailed("too few bookies"), "down": LinkLost("connection refused")}
    try_broker = AsyncMock(side_effect=lambda address, *_: errors[address])
    monkeypatch.setattr(AnyBroker, "_try_broker", try_broker)
    retries = Mock(attempts_for=lambda: Mock(failed=give_up))
    connections = Mock(url=Mock(addresses=addresses), retries=retries)

    with pytest.raises(ConnectionFailed, match="too few bookies"):
        await AnyBroker(connections).call("DeleteCluster", pb.ClusterRequest())


@pytest.mark.parametrize("end", [InProcessCluster.stop, InProcessCluster.kill])
async def test_a_change_goes_to_another_broker_if_the_connection_was_lost_before(end) -> None:
    async with InProcessCluster() as cluster:
        first = await cluster.start_broker("first")
        second = await cluster.start_broker("second")
        address = str(first.address)
        async with Client(f"magnetar://{address},{second.address}") as client:
            await client.admin.tenants.create("before")
            channels = client._connections.channels.pool
            assert channels.is_connected(address)
            await end(cluster, "first")
            await eventually(lambda: not channels.is_connected(address))

            await client.admin.tenants.create("after")

            assert (await client.admin.tenants.get("after")).name == "after"
