"""When a server or tool of this release may begin to write to a cluster."""

import pytest

from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata import paths
from metadata.bookies import BookieRegistration, BookieRepository
from metadata.brokers import BrokerRegistration, BrokerRepository
from metadata.embedded.store import EmbeddedStore
from metadata.levels import GONE_S, LEVEL, MINIMUM
from metadata.minimum_level import why_too_old
from metadata.records import encode_record

HERE = Address("host", 1)
NOW_MS = 1_000_000_000


class StoppedClock(SystemClock):
    def wall_ms(self):
        return NOW_MS


@pytest.fixture
async def store():
    embedded = EmbeddedStore.open(None)
    yield embedded.open_session()
    await embedded.close()


async def register(store, level):
    await BrokerRepository(store).register(BrokerRegistration(f"b{level}", "", HERE, level=level))
    await BookieRepository(store).register(BookieRegistration(f"k{level}", HERE, None, level=level))


async def test_only_the_servers_below_the_minimum_are_named(store):
    assert await why_too_old(store, StoppedClock()) == ""
    await register(store, LEVEL)
    await register(store, MINIMUM)
    assert await why_too_old(store, StoppedClock()) == ""

    await register(store, 14)

    assert "registered: broker b14, bookie k14; upgrade" in await why_too_old(store, StoppedClock())


@pytest.mark.parametrize(
    ("running", "held", "gone_ms", "left_s"),
    [
        pytest.param(MINIMUM, 14, NOW_MS - 100_000, 500, id="just after the upgrade to 0.6"),
        pytest.param(MINIMUM, 14, 0, 600, id="before the departure is recorded"),
        pytest.param(MINIMUM, 14, NOW_MS - int(GONE_S * 1000), None, id="after the hold"),
        pytest.param(MINIMUM, MINIMUM, 0, None, id="during the upgrade from 0.6"),
        pytest.param(None, 14, 0, None, id="first server after a full stop"),
        pytest.param(LEVEL, 14, 0, None, id="second server after a full stop"),
    ],
)
async def test_a_hold_below_the_minimum_counts_only_while_brokers_obey_it(
    store, running, held, gone_ms, left_s
):
    await store.create(paths.HELD_LEVEL, encode_record({"level": held, "gone_ms": gone_ms}))
    if running is not None:
        await register(store, running)

    reason = await why_too_old(store, StoppedClock())

    assert f"keep format level 14 for another {left_s} s" in reason if left_s else reason == ""
