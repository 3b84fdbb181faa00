"""A broker that reaches the metadata store, but too few bookies."""

import asyncio

import aiohttp
import pytest

from broker.api.requests import SYSTEM
from broker.service import health
from broker.settings import BrokerLimits
from magnetar import Client
from magnetar.errors import LedgerError, NotOwner
from magnetar.runtime.network import Address
from metadata.brokers import BrokerRepository
from tests.broker.cluster.balance.acquainted import LIMITS
from tests.broker.world import TOPIC, Publisher, world
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually


async def pair(made):
    def connect(broker):
        return next(
            one.broker.balancer for one in made.nodes if one.broker.address == broker.address
        )

    limits = BrokerLimits(balance=LIMITS, drain_timeout_s=0.01)
    return [await made.broker(name, limits=limits, connect=connect) for name in ("b1", "b2")]


def set_down(made, down):
    for name in ("k1", "k2"):
        made.ground.bookies[name].down = down


async def publisher_at(node):
    publisher = await Publisher.open(node, "p")
    await publisher.publish(b"stored")
    return publisher


async def assert_served_by(node, *askers):
    await eventually(lambda: all(one.broker.directory.get("b1").draining for one in askers))
    for asker in askers:
        assert (await asker.broker.lookup(SYSTEM, TOPIC)).owner_address == str(node.broker.address)
    assert (await node.topic()).log.end_ordinal >= 1


async def test_a_drain_moves_a_topic_that_cannot_be_closed(monkeypatch):
    async with world() as made:
        old, new = await pair(made)
        await publisher_at(old)
        monkeypatch.setattr((await old.topic()).log.managed, "close", lambda *_: asyncio.Future())

        assert await old.broker.balancer.drain(True) == 0

        assert old.broker.balancer.hand_offs.failed == 1
        await assert_served_by(new, old, new)


@pytest.mark.parametrize("retries", [False, True])
async def test_a_drain_moves_a_topic_that_cannot_be_loaded(retries):
    async with world() as made:
        old, new = await pair(made)
        await publisher_at(old)
        (await old.topic()).abandon()
        set_down(made, True)
        with pytest.raises(LedgerError):
            await old.topic()

        if retries:
            await old.broker.parts.membership.set_draining(True)
            with pytest.raises(NotOwner, match="is draining"):
                await old.topic()
        else:
            assert await old.broker.balancer.drain(True) == 0

        set_down(made, False)
        await assert_served_by(new, old, new)


async def test_the_broker_names_a_bookie_for_as_long_as_it_cannot_connect(monkeypatch):
    monkeypatch.setattr(health, "LINK_CHECK_S", 0.01)
    async with (
        InProcessCluster() as made,
        made.broker("b1") as node,
        aiohttp.ClientSession() as http,
        Client(f"magnetar://{node.address}") as client,
    ):

        async def page():
            return await (await http.get(f"http://{node.admin_address}/readyz")).text()

        async def registered():
            return (await brokers.get("b1")).unreachable_bookies

        brokers = BrokerRepository(made.store.open_session())
        async with await client.create_producer(TOPIC) as producer:
            await producer.send(b"x")
        link = node._client._links["k1"]
        with monkeypatch.context() as patch:
            patch.setattr(link, "_resolve", lambda _bookie: Address("127.0.0.1", 0))
            link._lost()
            await eventually(registered, ("k1",))
            assert await page() == (
                "ready, but no messages can be stored: too few writable bookies:"
                " 1 needed, 0 available\n"
                "WARNING: this broker cannot connect to these bookies: k1\n"
            )

        await eventually(registered, ())
        assert await page() == "ready\n"
