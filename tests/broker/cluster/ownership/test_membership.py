"""A broker id belongs to one broker, across restarts and despite others that claim it."""

import asyncio
import random
from collections.abc import AsyncIterator

import pytest

from broker.cluster.ownership.membership import ID_WAIT_SESSIONS, Membership
from broker.cluster.ownership.ownership import ProbeResult
from broker.settings import BrokerSettings
from magnetar.errors import MagnetarError, ResourceInUse
from magnetar.ids import BrokerId
from magnetar.runtime.network import Address
from metadata.brokers import BrokerRepository
from metadata.embedded.store import EmbeddedSession, EmbeddedStore
from metadata.levels import LEVEL
from metadata.store import SessionState
from tests.broker.world import Publisher, ScriptedProbe, TestClock, world
from tests.support.waiting import eventually

HERE, THERE = Address("10.0.0.1", 6650), Address("10.0.0.2", 6650)


class HurryingClock(TestClock):
    """Whoever sleeps finds the time passed."""

    async def sleep(self, seconds: float) -> None:
        self.ahead_s += seconds
        await asyncio.sleep(0)


class Cluster:
    def __init__(self) -> None:
        self.store = EmbeddedStore.open(None)
        self.sessions: list[EmbeddedSession] = []
        self.clock = HurryingClock()
        self.probe = ScriptedProbe()
        self.replaced: list[MagnetarError] = []

    def member(self, address: Address, machine: str = "") -> Membership:
        session = self.store.open_session()
        self.sessions.append(session)
        return Membership(
            session,
            self.probe,
            self.clock,
            random.Random(len(self.sessions)),
            BrokerSettings(BrokerId("host-6650"), machine=machine),
            address,
            {},
            self.replaced.append,
        )

    async def holder(self) -> str:
        found = await BrokerRepository(self.sessions[0]).get(BrokerId("host-6650"))
        return found.incarnation


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    made = Cluster()
    yield made
    for session in made.sessions:
        await session.close()
    await made.store.close()


@pytest.mark.parametrize(("machine", "again"), [("m1", "m1"), ("", "m1")])
async def test_a_broker_that_starts_again_takes_its_id_back_at_once(
    cluster: Cluster, machine: str, again: str
) -> None:
    """Its former session still stands; release 0.1.0 told no machine."""
    await cluster.member(HERE, machine).join()
    successor = cluster.member(HERE, again)
    await successor.join()
    assert successor.registration is not None
    assert await cluster.holder() == successor.registration.incarnation
    assert cluster.clock.ahead_s == 0


@pytest.mark.parametrize("address", [THERE, HERE])
async def test_another_machine_of_the_same_name_gets_an_error_and_ends_no_other(
    cluster: Cluster, address: Address
) -> None:
    first = cluster.member(HERE, "m1")
    await first.join()
    with pytest.raises(ResourceInUse, match=r"10\.0\.0\.1:6650 already uses the id .* --id"):
        await cluster.member(address, "m2").join()
    assert first.registration is not None
    assert await cluster.holder() == first.registration.incarnation
    assert cluster.clock.ahead_s <= (ID_WAIT_SESSIONS + 1) * cluster.sessions[0].session_timeout_s


async def test_an_id_is_free_when_the_port_of_its_broker_refuses(cluster: Cluster) -> None:
    await cluster.member(HERE, "m1").join()
    cluster.probe.result = ProbeResult.REFUSED
    moved = cluster.member(THERE, "m2")
    await moved.join()
    assert moved.registration is not None
    assert await cluster.holder() == moved.registration.incarnation


async def test_a_silent_broker_has_its_id_until_its_session_ends(cluster: Cluster) -> None:
    gone = cluster.member(HERE, "m1")
    await gone.join()
    cluster.probe.result = ProbeResult.SILENT
    moved = cluster.member(THERE, "m2")
    joining = asyncio.ensure_future(moved.join())
    await eventually(lambda: len(cluster.probe.probed) > 1)
    assert not joining.done()
    await cluster.sessions[0].close()
    await joining
    assert moved.registration is not None


async def test_a_broker_that_finds_its_id_taken_is_notified(cluster: Cluster) -> None:
    first = cluster.member(HERE, "m1")
    await first.join()
    cluster.sessions[0].expire()
    first.session_changed(SessionState.LOST)
    await cluster.member(THERE, "m2").join()
    first.session_changed(SessionState.CONNECTED)
    await eventually(lambda: bool(cluster.replaced))
    assert "--id" in str(cluster.replaced[0])


async def test_a_broker_learns_of_its_successor_and_releases_the_topic() -> None:
    async with world() as made:
        one = await made.broker("b1")
        publisher = await Publisher.open(one)

        await made.broker("b1")
        await eventually(lambda: bool(publisher.ended))

        assert not one.broker.serving
        assert "took over the id b1" in str(made.replaced[0])


async def test_a_broker_that_has_not_seen_its_own_registration_uses_its_own_level(monkeypatch):
    async with world() as made:
        broker = (await made.broker("b1")).broker
        monkeypatch.setattr(broker.directory, "all", tuple)

        assert broker.parts.format_level() == LEVEL
