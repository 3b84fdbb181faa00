"""All brokers begin with new formats at the same time, ten minutes after the last old one."""

from __future__ import annotations

from pathlib import Path

from magnetar.ids import BrokerId
from magnetar.runtime.network import Address
from metadata import paths
from metadata.brokers import BrokerRegistration, BrokerRepository
from metadata.levels import GONE_S, LEVEL, REPLICATION
from tests.broker.world import world
from tests.support.waiting import eventually

GOLDEN = Path(__file__).parent.parent / "metadata/golden/held_level.v1.json"
OLD = BrokerRegistration(BrokerId("old"), "life", Address("127.0.0.1", 1), level=REPLICATION)


async def test_the_last_broker_of_an_upgrade_waits_like_the_others():
    async with world() as made:
        first = await made.broker("b1")
        session, brokers = first.session, BrokerRepository(first.session)

        async def stored():
            known = "held-level" in await session.children("/")
            return known and (await session.get(paths.HELD_LEVEL)).value

        async def has_gone():
            return await stored() != GOLDEN.read_bytes().strip()

        await brokers.register(OLD)
        await eventually(stored, GOLDEN.read_bytes().strip())
        await brokers.unregister(OLD.broker_id)
        await eventually(has_gone)
        await made.stop(first)

        last = await made.broker("b2")

        assert last.broker.parts.site.level() == REPLICATION
        last.clock.ahead_s += GONE_S
        assert last.broker.parts.site.level() == LEVEL


async def test_a_broker_that_starts_long_after_an_upgrade_does_not_wait():
    async with world() as made:
        session = made.ground.embedded.open_session()
        await session.create(paths.HELD_LEVEL, b'{"gone_ms":1000,"level":7,"v":1}')

        assert (await made.broker()).broker.parts.site.level() == LEVEL
