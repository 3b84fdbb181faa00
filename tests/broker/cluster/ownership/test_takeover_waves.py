"""The topics of a dead broker share a probe and a delegation, and are loaded in waves."""

import asyncio
from collections import Counter

import pytest

from broker.api.requests import SYSTEM
from broker.cluster.ownership.ownership import PROBE_KEPT_S, ProbeResult
from broker.cluster.ownership.takeover_limiter import WAVE_INTERVAL_S, TakeoverLimiter
from broker.settings import BrokerLimits
from metadata.topics import Owner
from tests.broker.world import TOPIC, TestClock, world
from tests.support.waiting import eventually

TOPICS = [f"{TOPIC}-{number}" for number in range(8)]
OWNER_ADDRESS = "127.0.0.1:7001"


class SteppedClock(TestClock):
    """A clock that stands still until `step` ends all sleeps."""

    def __init__(self) -> None:
        super().__init__()
        self._stepped = asyncio.Event()

    def monotonic_s(self) -> float:
        return self.ahead_s

    async def sleep(self, seconds: float) -> None:
        await self._stepped.wait()

    def step(self, seconds: float) -> None:
        self.ahead_s += seconds
        self._stepped.set()


@pytest.fixture
async def made():
    async with world() as running:
        owner = await running.broker("b1")
        for topic in TOPICS:
            await owner.topic(topic)
        yield running


async def start_survivor(made, clock, *, name="b2", rate=200, result=ProbeResult.SILENT):
    limits = BrokerLimits(takeovers_per_second=rate)
    node = await made.broker(name, limits=limits)
    node.probe.result = result
    node.broker.parts.ownership._clock = clock
    node.broker.parts.ownership._limiter = TakeoverLimiter(limits, clock)
    return node


def report(node, topics, *, wait=True):
    return asyncio.gather(
        *(node.broker.lookup(SYSTEM, topic, OWNER_ADDRESS, wait=wait) for topic in topics)
    )


@pytest.mark.parametrize("result", [ProbeResult.REFUSED, ProbeResult.SILENT])
async def test_one_failed_probe_counts_for_all_topics_but_not_for_long(made, result):
    clock = SteppedClock()
    node = await start_survivor(made, clock, result=result)

    for topic in TOPICS[1:]:
        assert (await node.broker.lookup(SYSTEM, topic, OWNER_ADDRESS)).here

    assert len(node.probe.probed) == 1
    node.probe.result = ProbeResult.ALIVE
    clock.step(PROBE_KEPT_S)
    assert (await node.broker.lookup(SYSTEM, TOPICS[0], OWNER_ADDRESS)).relay


async def test_all_clients_of_a_topic_join_its_takeover(made):
    node = await start_survivor(made, SteppedClock(), rate=1)

    results = await report(node, TOPICS[:1] * 30)

    assert all(result.here for result in results)


@pytest.mark.parametrize(("later", "taken"), [(ProbeResult.SILENT, 8), (ProbeResult.ALIVE, 2)])
async def test_topics_above_the_rate_wait_and_stay_with_an_owner_that_recovers(made, later, taken):
    clock = SteppedClock()
    node = await start_survivor(made, clock, rate=2)
    registry = node.broker.registry

    results = await report(node, TOPICS, wait=False)
    await eventually(lambda: len(registry) == 2)
    node.probe.result = later
    clock.step(4)
    await eventually(lambda: not registry.busy_names())

    assert all(result.here and result.loading for result in results)
    assert len(registry) == taken


async def test_neither_waves_nor_dispatch_wait_after_the_session_of_the_owner_has_ended(made):
    clock = SteppedClock()
    node = await start_survivor(made, clock, rate=2)
    registry = node.broker.registry
    await report(node, TOPICS, wait=False)

    await made.kill(made.nodes[0])
    await eventually(lambda: len(node.broker.directory.all()) == 1)
    clock.step(0)

    await eventually(lambda: len(registry) == len(TOPICS))
    assert not any(topic.dispatch_guard.blocked() for topic in registry.all())


async def test_a_successor_gets_its_topics_in_one_request(made):
    node = await start_survivor(made, SteppedClock(), name="b3")
    successor = await start_survivor(made, SteppedClock())
    requests = []

    async def delegate(_broker, topics, owner_address):
        requests.append(topics)
        return await successor.broker.balancer.take_over(topics, owner_address)

    node.broker.parts.ownership._delegate = delegate
    results = await report(node, TOPICS)

    assert requests == [[result.topic for result in results if not result.here]]
    assert len(requests[0]) > len(successor.probe.probed) == 1


def test_waves_keep_to_the_rate_and_their_queue_is_bounded():
    limiter = TakeoverLimiter(BrokerLimits(takeovers_per_second=100), SteppedClock())
    former = Owner("b1", "first", 1)

    waves = Counter(limiter.schedule(str(number), former, max_wait_s=3) for number in range(500))

    assert waves.pop(None) == 100
    assert len(waves) <= 1 + 3 / WAVE_INTERVAL_S
    started = 0
    for start_s, topics in waves.items():
        started += topics
        assert started <= round(100 + 100 * start_s)
