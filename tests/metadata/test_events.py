"""The bounds of the history, and how a server's events reach it."""

import asyncio

import pytest

from magnetar.admin.event_values import ClusterEvent
from metadata import paths
from metadata.embedded.store import EmbeddedStore
from metadata.event_recorder import EventRecorder
from metadata.events import MAX_BYTES, MAX_EVENTS, History, Kind, decode_history, encode_history
from tests.metadata.faulty_store import Fault, FaultyStore


class SteppedClock:
    """Each `step` lasts a second, and ends the sleep in progress."""

    def __init__(self):
        self.now_s = 1
        self._stepped = asyncio.Event()

    def monotonic_s(self):
        return self.now_s

    def wall_ms(self):
        return self.now_s * 1000

    async def sleep(self, _seconds):
        self._stepped.clear()
        await self._stepped.wait()

    async def step(self):
        self.now_s += 1
        self._stepped.set()
        for _ in range(10):
            await asyncio.sleep(0)


@pytest.fixture
async def store():
    embedded = EmbeddedStore.open(None)
    yield FaultyStore(embedded)
    await embedded.close()


async def stored(store):
    return decode_history((await store.get(paths.EVENTS)).value).events


def take_over(recorder, topic="t"):
    recorder.record(Kind.TAKEOVER, "b", former="a", example=topic, series="5f3a")


async def test_a_takeover_of_ten_thousand_topics_in_100_seconds_takes_eight_writes(store):
    clock = SteppedClock()
    recorder = EventRecorder(store, clock, may_create=True)
    running = asyncio.create_task(recorder.run())
    for second in range(170):
        for number in range(100 if second < 100 else 0):
            take_over(recorder, f"t{number}")
        await clock.step()
    running.cancel()

    [event] = await stored(store)
    assert (event.count, event.examples) == (10_000, ("t0", "t1", "t2"))
    assert 1 + (await store.get(paths.EVENTS)).version <= 8


@pytest.mark.parametrize("fault", [Fault.REQUEST_LOST, Fault.RESPONSE_LOST])
async def test_an_unconfirmed_write_is_repeated_without_counting_twice(store, fault):
    recorder = EventRecorder(store, SteppedClock(), may_create=True)
    take_over(recorder)
    store.faults.append(fault)
    assert not await recorder.write()
    take_over(recorder)
    await recorder.finish()

    assert [event.count for event in await stored(store)] == [2]


async def test_events_wait_for_the_history_to_begin_and_replace_a_damaged_one(store):
    recorder = EventRecorder(store, SteppedClock())
    take_over(recorder)
    assert not await recorder.write()
    await store.create(paths.EVENTS, b"damaged")

    assert await recorder.write()
    assert len(await stored(store)) == 1


@pytest.mark.parametrize("name", ["flapping", "new-{}", "x" * 1_000], ids=["same", "new", "long"])
def test_a_flapping_server_does_not_displace_other_events(name):
    takeover = ClusterEvent(1, Kind.TAKEOVER, "b")
    departure = ClusterEvent(2, Kind.BOOKIE_LEFT, "steady")
    history = History([takeover, departure])

    history.add(ClusterEvent(at, Kind.BOOKIE_LEFT, name.format(at)) for at in range(3, 1_000))

    assert len(history.events) <= MAX_EVENTS
    assert len(encode_history(history)) <= MAX_BYTES
    assert (history.events[0], history.events[-1].time_ms) == (takeover, 999)
    assert (departure in history.events) == (name != "new-{}")
