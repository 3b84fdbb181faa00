"""The choice among the brokers in the service URL and the remembered ones."""

import asyncio

import pytest

from magnetar.links import known_brokers
from magnetar.links.known_brokers import CONCURRENT_PROBES, KnownBrokers
from magnetar.links.service_url import ServiceUrl
from magnetar.links.site_brokers import FORGET_AFTER_S, MAX_REMEMBERED, RETRY_AFTER_S
from magnetar.links.stream import LinkLost
from magnetar.wire import broker_pb2 as pb
from tests.broker.world import TestClock


class Network:
    def __init__(self):
        self.clock = TestClock()
        self.running = set()
        self.silent = set()
        self.probed = []
        self.brokers = KnownBrokers(
            ServiceUrl.parse("magnetar://east:1;west:1"),
            self.clock,
            enabled=True,
            is_connected=lambda address: address in self.running,
            probe=self.probe,
            list_brokers=self.list_brokers,
        )

    async def probe(self, address):
        self.probed.append(address)
        if address in self.silent:
            await asyncio.Event().wait()
        if address not in self.running:
            raise LinkLost(f"{address}: refused")

    async def list_brokers(self, _address):
        return pb.HelloReply(cluster_id="east", broker_addresses=self.running)

    def learn(self, *addresses):
        self.brokers.learn(source="east:1", cluster_id="east", addresses=addresses)


@pytest.fixture
async def network():
    made = Network()
    yield made
    await made.brokers.close()


async def test_the_url_is_preferred_again_when_it_is_back(network):
    network.learn("peer:1")
    network.running.add("peer:1")
    for _ in range(3):
        assert await network.brokers.route("east:1") == "peer:1"

    network.running.add("east:1")
    network.clock.ahead_s += RETRY_AFTER_S

    assert await network.brokers.route("east:1") == "east:1"


async def test_black_holes_do_not_hold_up_the_retries_of_the_url(network, monkeypatch):
    monkeypatch.setattr(known_brokers, "PATIENCE_S", 0.01)
    network.silent = {f"hole:{number}" for number in range(20)}
    network.learn(*network.silent)

    for _ in range(3):
        with pytest.raises(LinkLost, match="east:1"):
            await network.brokers.route("east:1")

    assert network.probed.count("east:1") == 3
    assert len(network.probed) == 3 + CONCURRENT_PROBES


async def test_a_site_does_not_use_the_brokers_of_another(network):
    network.learn("dead:1", "moved:1")
    network.brokers.learn(source="west:1", cluster_id="west", addresses=["moved:1"])
    network.running.add("moved:1")

    assert await network.brokers.route("west:1") == "moved:1"
    with pytest.raises(LinkLost):
        await network.brokers.route("east:1")


async def test_the_oldest_broker_is_forgotten_at_the_limit(network):
    network.learn(*(f"peer:{number}" for number in range(MAX_REMEMBERED + 1)))

    assert not network.brokers.expected_cluster("peer:0")
    assert network.brokers.expected_cluster("peer:1")


async def test_a_dead_broker_ages_out_only_once_another_responds(network):
    network.learn("dead:1", "back:1")
    with pytest.raises(LinkLost):
        await network.brokers.route("east:1")
    network.clock.ahead_s += FORGET_AFTER_S
    network.running.add("back:1")
    network.silent.add("east:1")

    network.brokers.responded(await network.brokers.route("east:1"))

    assert network.brokers.expected_cluster("back:1")
    assert not network.brokers.expected_cluster("dead:1")
