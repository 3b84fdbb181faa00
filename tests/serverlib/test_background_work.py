"""Background work gets a share of the CPU time, which depends on what else the server does."""

import asyncio
import itertools

import pytest

from serverlib.background_work import (
    IDLE_SHARE,
    MAX_STEP_CPU_S,
    MIN_SHARE,
    SERVING_SHARE,
    STARTING_S,
    BackgroundWork,
)
from tests.ledger.virtual_time import in_virtual_time
from tests.sim.clock import SimClock

STEP_CPU_S = 0.02


class Server:
    def __init__(self, **signs):
        self.clock = SimClock(asyncio.get_running_loop())
        self.cpu_s = 0.0
        self.background = BackgroundWork(self.clock, cpu_s=lambda: self.cpu_s, **signs)

    async def steps_in(self, seconds, *, cpu_s=STEP_CPU_S, waits_s=STEP_CPU_S, **options):
        job = self.background.begin(**options)
        until_s = self.clock.monotonic_s() + seconds
        for steps in range(100_000):
            if self.clock.monotonic_s() >= until_s:
                return steps
            self.cpu_s += cpu_s
            await self.clock.sleep(waits_s)
            await job.step(32)
        raise AssertionError("the job never waited")

    async def share_in(self, seconds, **options):
        return await self.steps_in(seconds, **options) * STEP_CPU_S / seconds


def growing():
    return itertools.count().__next__


@pytest.mark.parametrize(
    ("sign", "share"), [("", IDLE_SHARE), ("requests", SERVING_SHARE), ("loads", MIN_SHARE)]
)
@in_virtual_time
async def test_routine_work_gives_way_but_keeps_a_share(sign, share):
    server = Server(**({sign: growing()} if sign else {}))

    assert await server.share_in(300) == pytest.approx(share, rel=0.1)


@in_virtual_time
async def test_all_routine_jobs_of_a_server_divide_one_share():
    server = Server(requests=growing())

    shares = await asyncio.gather(*(server.share_in(300, waits_s=0) for _ in range(3)))

    assert sum(shares) <= SERVING_SHARE * 1.1
    assert min(shares) >= SERVING_SHARE / 10


@in_virtual_time
async def test_a_job_with_small_steps_gets_its_part_beside_one_with_large_steps():
    server = Server(requests=growing())

    small, _ = await asyncio.gather(
        server.steps_in(60, cpu_s=0.001, waits_s=0), server.share_in(60, waits_s=0)
    )

    assert small * 0.001 / 60 >= SERVING_SHARE / 5


@in_virtual_time
async def test_a_server_that_has_just_started_waits_for_its_clients():
    server = Server()
    server.background.server_started()

    assert await server.share_in(STARTING_S - 1) < 3 * MIN_SHARE
    assert await server.share_in(100) == pytest.approx(IDLE_SHARE, rel=0.1)


@in_virtual_time
async def test_urgent_work_never_waits_and_routine_work_gives_way_to_it():
    server = Server()

    urgent, routine = await asyncio.gather(
        server.share_in(100, is_urgent=lambda: True), server.share_in(100)
    )

    assert urgent == pytest.approx(1, rel=0.01)
    assert 0 < routine < 2 * MIN_SHARE


@in_virtual_time
async def test_work_that_becomes_urgent_stops_waiting():
    server = Server(loads=growing())
    await server.steps_in(60)
    urgent_s = server.clock.monotonic_s() + 0.5

    await server.background.spend(10, lambda: server.clock.monotonic_s() >= urgent_s, waits=True)

    assert server.clock.monotonic_s() < urgent_s + 0.5


@in_virtual_time
async def test_waiting_for_a_distant_store_costs_nothing():
    server = Server(loads=growing())

    assert await server.steps_in(100, cpu_s=0.001, waits_s=0.5) == 200


@in_virtual_time
async def test_clients_that_use_all_cpu_time_do_not_stop_the_work():
    server = Server(requests=growing())

    steps = await server.steps_in(100, cpu_s=0.9, waits_s=0.9)

    assert steps >= 0.9 * 100 * SERVING_SHARE / MAX_STEP_CPU_S


@pytest.mark.parametrize("is_urgent", [False, True])
@in_virtual_time
async def test_a_configured_rate_holds(is_urgent):
    server = Server()

    steps = await server.steps_in(100, items_per_second=64, is_urgent=lambda: is_urgent)

    assert steps == pytest.approx(200, abs=2)


@in_virtual_time
async def test_postponed_work_waits_for_loads_but_not_forever():
    idle = Server()
    await idle.background.wait_for_loads(max_wait_s=60)
    assert idle.clock.monotonic_s() == 0

    loading = Server(loads=itertools.count(1).__next__)
    await loading.background.wait_for_loads(max_wait_s=60)
    assert loading.clock.monotonic_s() == pytest.approx(60, abs=1)
