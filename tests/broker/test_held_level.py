"""All brokers begin with new formats at the same time, ten minutes after the last old one."""

from pathlib import Path

import pytest

from magnetar.ids import BrokerId
from magnetar.runtime.network import Address
from metadata import paths
from metadata.brokers import BrokerRegistration, BrokerRepository
from metadata.levels import GONE_S, LEVEL
from tests.broker.world import world
from tests.metadata.previous_level import PREVIOUS_LEVEL, previous_level
from tests.support.waiting import eventually

__all__ = ["previous_level"]

pytestmark = pytest.mark.usefixtures("previous_level")

GOLDEN = Path(__file__).parent.parent / "metadata/golden/held_level.v1.json"
RUNNING = GOLDEN.read_bytes().strip().replace(b'"level":7', b'"level":%d' % PREVIOUS_LEVEL)
OLD = BrokerRegistration(BrokerId("old"), "life", Address("127.0.0.1", 1), level=PREVIOUS_LEVEL)


async def test_the_last_broker_of_an_upgrade_waits_like_the_others():
    async with world() as made:
        first = await made.broker("b1")
        session, brokers = first.session, BrokerRepository(first.session)

        async def stored():
            known = "held-level" in await session.children("/")
            return known and (await session.get(paths.HELD_LEVEL)).value

        async def has_gone():
            return await stored() != RUNNING

        await brokers.register(OLD)
        await eventually(stored, RUNNING)
        await brokers.unregister(OLD.broker_id)
        await eventually(has_gone)
        await made.stop(first)

        last = await made.broker("b2")

        assert last.broker.parts.format_level() == PREVIOUS_LEVEL
        last.clock.ahead_s += GONE_S
        assert last.broker.parts.format_level() == LEVEL


@pytest.mark.parametrize(
    "record", [b'{"gone_ms":1000,"level":%d,"v":1}' % PREVIOUS_LEVEL, GOLDEN.read_bytes().strip()]
)
async def test_a_hold_that_has_ended_or_is_below_the_minimum_delays_no_format(record):
    async with world() as made:
        session = made.ground.embedded.open_session()
        await session.create(paths.HELD_LEVEL, record)

        assert (await made.broker()).broker.parts.format_level() == LEVEL
