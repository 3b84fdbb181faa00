"""A round of maintenance is spread over its interval. Time is virtual."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from itertools import pairwise
from types import SimpleNamespace

import pytest

from broker.cluster.maintenance import (
    MAINTAINED_AT_ONCE,
    MAX_POSTPONED_S,
    TOPICS_PER_STEP,
    Maintenance,
)
from broker.settings import BrokerLimits
from serverlib.background_work import BackgroundWork
from tests.ledger.virtual_time import in_virtual_time
from tests.sim.clock import SimClock

LIMITS = BrokerLimits()
INTERVAL_S = LIMITS.maintenance_interval_s


class BusyTopic:
    """Notes when it is sampled and maintained."""

    closing = standby = False
    in_use = needs_owner = True
    memory = None
    last_used_s = 0.0
    policies = SimpleNamespace(standby=lambda _cluster: False)

    def __init__(self, name: str) -> None:
        self.name = name
        self.sampled_s: list[float] = []
        self.maintained_s: list[float] = []

    def sample_traffic(self, now_s: float) -> None:
        self.sampled_s.append(now_s)

    async def maintain(self) -> None:
        self.maintained_s.append(asyncio.get_running_loop().time())


@asynccontextmanager
async def maintaining(count: int, loads=int, clock_type=SimClock):
    topics = {f"t{number}": BusyTopic(f"t{number}") for number in range(count)}
    maintenance = Maintenance(
        store=SimpleNamespace(session_timeout_s=3_600),
        gate=None,
        registry=SimpleNamespace(all=lambda: [*topics.values()], get=topics.get),
        memory=None,
        resolver=None,
        background=BackgroundWork(clock_type(asyncio.get_running_loop()), loads=loads),
        limits=LIMITS,
        unload=None,
        peers=SimpleNamespace(own_name="here"),
        cache=SimpleNamespace(evict_before=lambda _time_ms: asyncio.sleep(0)),
        level=int,
    )
    maintenance.start()
    yield topics
    for task in maintenance.tasks:
        task.cancel()


def most_at_once(topics) -> int:
    return max(Counter(x for topic in topics.values() for x in topic.maintained_s).values())


@pytest.mark.parametrize("count", [1, 10, 300])
@in_virtual_time
async def test_each_topic_is_maintained_once_per_interval_with_few_others(count) -> None:
    async with maintaining(count) as topics:
        await asyncio.sleep(4 * INTERVAL_S - 0.001)

        for topic in topics.values():
            gaps_s = [later - earlier for earlier, later in pairwise(topic.maintained_s)]
            assert gaps_s == pytest.approx([INTERVAL_S] * 2, abs=0.001)
            assert topic.sampled_s == pytest.approx(topic.maintained_s, abs=0.001)
        assert most_at_once(topics) <= TOPICS_PER_STEP


@in_virtual_time
async def test_a_round_on_a_busy_broker_catches_up_in_bounded_steps() -> None:
    class LateClock(SimClock):
        async def sleep(self, seconds: float) -> None:
            await super().sleep(seconds + 1)

    async with maintaining(300, clock_type=LateClock) as topics:
        await asyncio.sleep(2 * INTERVAL_S + 2)

        assert all(topic.maintained_s for topic in topics.values())
        assert most_at_once(topics) <= MAINTAINED_AT_ONCE


@in_virtual_time
async def test_a_topic_that_is_unloaded_during_a_round_is_left_out() -> None:
    async with maintaining(20) as topics:
        await asyncio.sleep(INTERVAL_S + 1)
        unloaded = topics.pop("t18")
        await asyncio.sleep(INTERVAL_S - 1.5)

        assert topics["t19"].maintained_s and not unloaded.sampled_s


@in_virtual_time
async def test_many_loads_postpone_the_rest_of_a_round_for_a_limited_time() -> None:
    loop = asyncio.get_running_loop()
    loads_from_s = loop.time() + INTERVAL_S + 1
    async with maintaining(100, loads=lambda: max(0, loop.time() - loads_from_s)) as topics:
        await asyncio.sleep(MAX_POSTPONED_S)
        assert topics["t0"].maintained_s and not topics["t99"].maintained_s

        await asyncio.sleep(2 * INTERVAL_S + 1)
        assert topics["t99"].maintained_s
        assert most_at_once(topics) <= TOPICS_PER_STEP
