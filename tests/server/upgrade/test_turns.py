"""An upgrade restarts a server only when the cluster can spare it."""

import pytest

from magnetar.runtime.network import Address
from metadata.bookies import BookieRegistration, BookieRepository
from metadata.brokers import BrokerRegistration, BrokerRepository
from metadata.embedded.store import EmbeddedStore
from metadata.ledgers import Fragment, LedgerMetadata, LedgerRepository, LedgerState
from server.upgrade.turns import Turns


class Cluster:
    def __init__(self, embedded):
        self.embedded, self.killed = embedded, set()
        self.store = embedded.open_session()
        self.bookies = BookieRepository(self.store)

    async def bookie(self, name, **state):
        address = Address(name, 1)
        await self.bookies.register(BookieRegistration(name, address, address, **state))

    async def broker(self, name, **state):
        address = Address(name, 1)
        registration = BrokerRegistration(name, "", address, address, **state)
        await BrokerRepository(self.store).register(registration)

    def upgrade(self, store=None):
        async def probe(address):
            return "does not respond" * (address.host in self.killed)

        return Turns(store or self.embedded.open_session(), probe)


@pytest.fixture
async def cluster():
    made = Cluster(EmbeddedStore.open(None))
    for name in ("k1", "k2", "k3"):
        await made.bookies.create_cookie(name, b"")
        await made.bookie(name)
    for name in ("b1", "b2"):
        await made.broker(name)
    yield made
    await made.embedded.close()


async def test_one_host_has_the_turn_until_its_session_ends(cluster):
    session = cluster.embedded.open_session()
    first, second = cluster.upgrade(session), cluster.upgrade()

    assert await first.why_not_my_turn("bookie", "k1") == ""
    assert await first.why_not_my_turn("bookie", "k1") == ""
    await second.end_turn()
    assert "is restarting a server" in await second.why_not_my_turn("bookie", "k2")
    await session.close()
    assert await second.why_not_my_turn("bookie", "k2") == ""


async def test_an_upgrade_that_waits_leaves_the_turn_to_the_host_of_the_failed_bookie(cluster):
    waiting = cluster.upgrade()

    cluster.killed.add("k3")
    assert await waiting.why_not_my_turn("bookie", "k1") == "bookie k3 does not respond"
    await cluster.bookies.unregister("k3")
    assert "bookie k3 is down" in await waiting.why_not_my_turn("bookie", "k1")

    assert await cluster.upgrade().why_not_my_turn("bookie", "k3") == ""


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        ({"limbo": True}, "k3 is refilling"),
        ({"read_only": True}, "writable: 1, and ack_quorum is 2"),
    ],
)
async def test_a_bookie_that_cannot_stand_in_keeps_the_others_running(cluster, state, reason):
    await cluster.bookie("k3", **state)

    assert reason in await cluster.upgrade().why_not_my_turn("bookie", "k1")
    assert await cluster.upgrade().why_not_my_turn("bookie", "k3") == ""


@pytest.mark.parametrize(
    ("ack_quorum", "state", "waits"),
    [(3, LedgerState.OPEN, True), (3, LedgerState.CLOSED, False), (4, LedgerState.OPEN, False)],
)
async def test_a_read_only_bookie_is_awaited_if_a_topics_own_quorum_needs_it(
    cluster, ack_quorum, state, waits
):
    fragments = (Fragment(0, ("k1", "k2", "k3", "k4")),)
    await LedgerRepository(cluster.store).create(
        LedgerMetadata(1, 4, 4, ack_quorum, state, fragments)
    )
    await cluster.bookie("k4", read_only=True)

    reason = await cluster.upgrade().why_not_my_turn("bookie", "k1")

    assert reason == "too few other bookies are writable: 2, and ack_quorum is 3" * waits


async def test_the_brokers_must_reach_the_other_bookies(cluster):
    await cluster.broker("b2", unreachable_bookies=("k2",))

    assert "b2 cannot connect to bookie k2" in await cluster.upgrade().why_not_my_turn(
        "bookie", "k1"
    )


async def test_a_decommissioned_bookie_without_ledgers_is_not_awaited(cluster):
    await cluster.bookies.create_cookie("gone", b"")
    assert "bookie gone is down" in await cluster.upgrade().why_not_my_turn("bookie", "k1")

    await cluster.bookies.begin_leaving("gone")

    assert await cluster.upgrade().why_not_my_turn("bookie", "k1") == ""


async def test_the_last_broker_that_serves_keeps_running(cluster):
    upgrade = cluster.upgrade()

    cluster.killed.add("b2")
    assert await upgrade.why_not_my_turn("broker", "b1") == "broker b2 does not respond"
    cluster.killed.clear()
    await cluster.broker("b2", draining=True)
    assert "no other broker" in await upgrade.why_not_my_turn("broker", "b1")
    await cluster.broker("b3")
    assert await upgrade.why_not_my_turn("broker", "b1") == ""
