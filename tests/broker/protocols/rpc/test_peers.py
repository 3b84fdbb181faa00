"""The channels on which a broker forwards administration calls."""

import asyncio
import socket
from contextlib import asynccontextmanager

import grpc
import pytest

from broker.protocols.rpc.administration import peers as peers_module
from broker.protocols.rpc.administration.peers import Peers
from broker.service.administration.routing import OwnerUnreachable
from magnetar.wire import admin_pb2
from server.local.ports import LOOPBACK
from tests.support.waiting import eventually


@asynccontextmanager
async def silent_peer(monkeypatch):
    """Yield a pool, and a function that calls a server which completes no handshake."""
    server = socket.create_server((LOOPBACK, 0))  # never accepts, so no connection outlives it
    address = f"{LOOPBACK}:{server.getsockname()[1]}"
    peers = Peers(timeout_s=30, access=lambda: None)
    monkeypatch.setattr(peers, "metadata", tuple)

    def call(connect_timeout_s):
        monkeypatch.setattr(peers_module, "CONNECT_TIMEOUT_S", connect_timeout_s)
        return peers.transport(address).call("UnloadTopic", admin_pb2.TopicRequest())

    try:
        yield peers, call
    finally:
        await peers.close()
        server.close()


async def test_a_failed_call_does_not_give_a_waiting_one_an_unknown_outcome(monkeypatch):
    async with silent_peer(monkeypatch) as (peers, call):
        waiting = asyncio.create_task(call(connect_timeout_s=60))
        await eventually(lambda: peers._channels)
        (peer,) = peers._channels.values()

        with pytest.raises(OwnerUnreachable):
            await call(connect_timeout_s=0)
        assert peer.channel.get_state() is not grpc.ChannelConnectivity.SHUTDOWN
        assert not peers._channels

        await peers.close()
        with pytest.raises(OwnerUnreachable):
            await waiting


async def test_the_channel_of_a_failed_call_is_closed_with_its_last_call(monkeypatch):
    async with silent_peer(monkeypatch) as (peers, call):
        with pytest.raises(OwnerUnreachable):
            await call(connect_timeout_s=0)

        assert not peers._channels
        assert not peers._retired
