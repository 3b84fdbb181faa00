"""The HTTP/2 pings of clients and brokers."""

import asyncio

import grpc
import pytest

from magnetar.wire.options import CLIENT_OPTIONS, SERVER_OPTIONS
from tests.client.memory_broker import MemoryCluster


def test_a_broker_gives_up_on_a_frozen_client_in_the_time_that_the_manual_gives() -> None:
    server = dict(SERVER_OPTIONS)
    timeout_ms = server["grpc.http2.ping_timeout_ms"]  # gRPC applies no other one to a ping

    assert server["grpc.keepalive_time_ms"] + timeout_ms == 40_000
    assert timeout_ms > 2 * dict(CLIENT_OPTIONS)["grpc.http2.ping_timeout_ms"]


@pytest.mark.extended
async def test_a_broker_puts_up_with_the_pings_of_a_channel_on_which_nothing_is_called(
    cluster: MemoryCluster,
) -> None:
    hurried = [*dict(CLIENT_OPTIONS, **{"grpc.keepalive_time_ms": 100}).items()]
    async with grpc.aio.insecure_channel(cluster.owner, options=hurried) as channel:
        await channel.unary_unary("/magnetar.v1.Broker/Hello")(b"")

        await asyncio.sleep(1.0)  # a server tells off, and leaves, who pings too often

        assert channel.get_state() is grpc.ChannelConnectivity.READY
