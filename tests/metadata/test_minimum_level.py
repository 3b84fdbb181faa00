"""When a server or tool of this release may begin to write to a cluster."""

import pytest

from magnetar import __version__
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata import paths
from metadata.bookies import BookieRegistration, BookieRepository
from metadata.brokers import BrokerRegistration, BrokerRepository
from metadata.embedded.store import EmbeddedStore
from metadata.levels import GONE_S, LEVEL, MINIMUM, MINIMUM_RELEASE
from metadata.minimum_level import why_too_old
from metadata.records import encode_record

HERE = Address("host", 1)
PREVIOUS = (MINIMUM, f"{MINIMUM_RELEASE}.0")
CURRENT = (LEVEL, __version__)
NOW_MS = 1_000_000_000


class StoppedClock(SystemClock):
    def wall_ms(self):
        return NOW_MS


@pytest.fixture
async def store():
    embedded = EmbeddedStore.open(None)
    yield embedded.open_session()
    await embedded.close()


async def register(store, name, level, release):
    broker = BrokerRegistration(f"b{name}", "", HERE, level=level, release=release)
    await BrokerRepository(store).register(broker)
    await BookieRepository(store).register(BookieRegistration(f"k{name}", HERE, None, level=level))


async def test_only_the_servers_below_the_minimum_are_named(store):
    assert await why_too_old(store, StoppedClock()) == ""
    await register(store, "new", *CURRENT)
    await register(store, "previous", *PREVIOUS)
    assert await why_too_old(store, StoppedClock()) == ""

    await register(store, "14", 14, "")

    assert "registered: broker b14, bookie k14; upgrade" in await why_too_old(store, StoppedClock())


@pytest.mark.parametrize(
    ("running", "held", "gone_ms", "left_s"),
    [
        pytest.param(PREVIOUS, 14, NOW_MS - 100_000, 500, id="just after the upgrade before"),
        pytest.param(PREVIOUS, 14, 0, 600, id="before the departure is recorded"),
        pytest.param(PREVIOUS, 14, NOW_MS - int(GONE_S * 1000), None, id="after the hold"),
        pytest.param(PREVIOUS, MINIMUM, 0, None, id="during this upgrade"),
        pytest.param(None, 14, 0, None, id="first server after a full stop"),
        pytest.param(CURRENT, 14, 0, None, id="second server after a full stop"),
    ],
)
async def test_a_hold_below_the_minimum_counts_only_while_brokers_obey_it(
    store, running, held, gone_ms, left_s
):
    await store.create(paths.HELD_LEVEL, encode_record({"level": held, "gone_ms": gone_ms}))
    if running is not None:
        await register(store, "1", *running)

    reason = await why_too_old(store, StoppedClock())

    assert f"keep format level 14 for another {left_s} s" in reason if left_s else reason == ""
