"""A probe tells a busy broker from one that is frozen, or whose event loop hangs."""

import asyncio
import socket
from types import SimpleNamespace

import grpc
import pytest

from broker.cluster.ownership.ownership import ProbeResult
from broker.protocols.rpc.peer_channels import plain_channel
from broker.protocols.rpc.probe import GrpcProbe
from broker.protocols.rpc.service import BrokerService
from magnetar.runtime.network import Address
from tests.broker.served import served
from tests.broker.world import world
from tests.support.waiting import eventually

TIMEOUT_S = 0.03


def connected_channel(address: str) -> grpc.aio.Channel:
    """Block the event loop, which the broker shares, until the handshake is complete."""
    channel = plain_channel(address)
    while channel.get_state(try_to_connect=True) is not grpc.ChannelConnectivity.READY:
        pass
    return channel


@pytest.fixture
async def probe():
    opened = GrpcProbe(connected_channel)
    yield opened
    await opened.close()


@pytest.fixture
async def busy(monkeypatch):
    """A broker that replies to Hello only while `responds` is set."""
    responds = asyncio.Event()

    async def hello(*_):
        await responds.wait()
        return b""

    monkeypatch.setattr(BrokerService, "_hello", hello)
    async with world() as made, served(made) as broker:
        yield SimpleNamespace(address=broker.node.broker.address, responds=responds)


async def test_a_broker_that_only_completes_the_handshake_is_alive(busy, probe):
    results = [await probe.probe(busy.address, TIMEOUT_S) for _ in range(3)]

    assert results == [ProbeResult.ALIVE] * 3


async def test_a_broker_that_never_replies_is_silent_until_it_does(busy, probe, monkeypatch):
    monkeypatch.setattr("broker.protocols.rpc.probe.HUNG_AFTER_S", TIMEOUT_S / 2)
    assert await probe.probe(busy.address, TIMEOUT_S) is ProbeResult.ALIVE
    assert await probe.probe(busy.address, TIMEOUT_S) is ProbeResult.SILENT

    busy.responds.set()
    await eventually(lambda: not probe._unanswered)
    busy.responds.clear()

    assert await probe.probe(busy.address, TIMEOUT_S) is ProbeResult.ALIVE


async def test_a_frozen_process_whose_kernel_accepts_connections_is_silent():
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        result = await GrpcProbe().probe(Address(*frozen.getsockname()), TIMEOUT_S)

    assert result is ProbeResult.SILENT


async def test_a_prober_whose_every_turn_outlasts_the_timeout_finds_a_broker_alive(probe):
    async with world() as made, served(made) as broker:
        assert await probe.probe(broker.node.broker.address, 1e-9) is ProbeResult.ALIVE
