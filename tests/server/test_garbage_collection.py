"""Each test runs in its own process, because the collector's settings are global."""

import subprocess
import sys
from textwrap import dedent

import pytest

PRELUDE = """
import asyncio, gc, weakref
from server import garbage_collection
from server.garbage_collection import MAX_BLOCKS, MIN_GROWTH_BLOCKS, GarbageCollector

garbage_collection.MARKING_PAUSE_S = 0

class Topic:
    def __init__(self, blocks):
        self.cycle, self.parts = self, [float(n) for n in range(blocks)]

def old_garbage(blocks):
    topic = Topic(blocks)
    gc.collect()
    return weakref.ref(topic)
"""


def run(program: str) -> None:
    subprocess.run([sys.executable, "-c", PRELUDE + dedent(program)], check=True, timeout=60)


def test_a_running_server_frees_old_garbage() -> None:
    run("""
        import signal
        from contextlib import asynccontextmanager
        garbage_collection.CHECK_INTERVAL_S = 0.01
        from server.process import _serve

        @asynccontextmanager
        async def part():
            def unload():
                topic = old_garbage(2 * MIN_GROWTH_BLOCKS)
                weakref.finalize(topic(), signal.raise_signal, signal.SIGTERM)

            asyncio.get_running_loop().call_soon(unload)
            yield "ready"

        asyncio.run(asyncio.wait_for(_serve(part), 30))
    """)


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_small_cycle_with_a_large_message_is_collected() -> None:
    run("""
        garbage_collection.GROWTH_BYTES = 8 << 20
        collector = GarbageCollector()
        request = old_garbage(0)
        request().message = b"x" * (16 << 20)
        asyncio.run(collector.collect_if_grown())
        assert request() is None
    """)


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_heap_of_unknown_size_is_collected_in_turns(monkeypatch) -> None:
    monkeypatch.setenv("PYTHONMALLOC", "malloc")
    run("""
        garbage_collection.GROWTH_BYTES = 8 << 20
        collector = GarbageCollector()
        request = old_garbage(0)
        request().message = b"x" * (16 << 20)
        generations = set()
        gc.callbacks.append(lambda phase, info: generations.add(info["generation"]))
        asyncio.run(collector.collect_if_grown())
        assert request() is None
        assert 2 not in generations
    """)


def test_a_heap_is_collected_again_only_after_it_has_grown_by_half() -> None:
    run("""
        collector, live = GarbageCollector(), Topic(500_000)
        asyncio.run(collector.collect_if_grown())
        first = old_garbage(200_000)
        asyncio.run(collector.collect_if_grown())
        assert first() is not None
        old_garbage(100_000)
        asyncio.run(collector.collect_if_grown())
        assert first() is None
    """)


@pytest.mark.extended
def test_the_garbage_of_a_large_heap_is_freed_in_small_collections() -> None:
    run("""
        def count_objects(phase, info):
            if phase == "start":
                sizes.append(sum(len(gc.get_objects(n)) for n in range(info["generation"] + 1)))

        collector = GarbageCollector()
        topics = [Topic(1) for _ in range(MAX_BLOCKS // 3)]
        half = len(topics) // 2
        for early, late in zip(topics[:half:2], topics[-2::-2]):
            early.cycle = late
            late.cycle = early
        del early, late
        gc.collect()
        del topics[::2]
        sizes = []
        gc.callbacks.append(count_objects)

        asyncio.run(collector.collect_if_grown())

        assert sum(type(value) is Topic for value in gc.get_objects()) == len(topics)
        assert all(topic.cycle is topic for topic in topics)
        assert max(sizes) < 20_000, max(sizes)
    """)


@pytest.mark.extended
def test_python_never_starts_a_full_collection() -> None:
    run("""
        garbage_collection.YOUNG_OBJECTS = 100
        GarbageCollector()
        before = gc.get_stats()[2]["collections"]
        live = [[] for _ in range(300_000)]
        assert gc.get_stats()[2]["collections"] == before
    """)


def test_the_frequent_collections_leave_old_objects_alone() -> None:
    """The incremental collector of Python 3.14.0 to 3.14.4 would mark the heap in one pause."""
    run("""
        garbage_collection.YOUNG_OBJECTS = 100
        garbage_collection.YOUNG_INTERVAL_S = 0
        collector = GarbageCollector()
        old = old_garbage(0)

        async def allocate():
            collecting = asyncio.create_task(collector.run())
            live = []
            for _ in range(100):
                live += [[] for _ in range(1_000)]
                await asyncio.sleep(0)
            assert not collecting.done()

        young = weakref.ref(Topic(0))
        asyncio.run(allocate())
        assert young() is None
        assert old() is not None
    """)


def test_a_heap_that_grows_fast_is_collected_later_but_not_never() -> None:
    run("""
        garbage_collection.CHECK_INTERVAL_S = 0
        collector = GarbageCollector()
        collector._limit_bytes = None
        checks = []

        def blocks():
            checks.append(None)
            return len(checks) * 2 * garbage_collection.MIN_GROWTH_BLOCKS

        async def collect():
            raise StopAsyncIteration

        collector._blocks = blocks
        collector.collect_if_grown = collect
        try:
            asyncio.run(collector._collect_old_forever())
        except StopAsyncIteration:
            assert len(checks) == 2 * (garbage_collection.MAX_POSTPONED_CHECKS + 1)
    """)
