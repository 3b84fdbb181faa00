"""The timeout of a connection's waits, in the simulator's time."""

import asyncio
from random import Random

from broker.protocols.kafka.idle_timer import IdleTimer
from tests.sim.loop import SimLoop


def test_it_expires_a_timeout_after_the_last_restart_unless_it_is_cancelled():
    loop, expired_s = SimLoop(Random(1)), []

    async def run() -> None:
        timer = IdleTimer(10, lambda: expired_s.append((round(loop.time()), timer.has_expired)))
        for pause_s in (6, 6, 30, 30, 1):
            timer.restart()
            assert not timer.has_expired
            await asyncio.sleep(pause_s)
        timer.cancel()
        await asyncio.sleep(30)

    loop.run_until_complete(run())

    assert expired_s == [(22, True), (52, True)]
