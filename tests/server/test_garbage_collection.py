"""Each test runs in its own process, because the collector's settings are global."""

from __future__ import annotations

import subprocess
import sys
from textwrap import dedent

PRELUDE = """
import gc, weakref
from server import garbage_collection
from server.garbage_collection import MAX_BLOCKS, MIN_GROWTH_BLOCKS, GarbageCollector

class Topic:
    def __init__(self, blocks):
        self.cycle, self.parts = self, [float(n) for n in range(blocks)]

def old_garbage(blocks):
    topic = Topic(blocks)
    gc.collect(1)
    return weakref.ref(topic)
"""


def run(program: str) -> None:
    subprocess.run([sys.executable, "-c", PRELUDE + dedent(program)], check=True, timeout=60)


def test_a_running_server_frees_old_garbage() -> None:
    run("""
        import asyncio, signal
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


def test_a_heap_is_collected_again_only_after_it_has_grown_by_half() -> None:
    run("""
        collector, live = GarbageCollector(), Topic(500_000)
        collector.collect_if_grown()
        first = old_garbage(200_000)
        collector.collect_if_grown()
        assert first() is not None
        old_garbage(100_000)
        collector.collect_if_grown()
        assert first() is None
    """)


def test_a_large_heap_is_not_collected() -> None:
    run("""
        collector, garbage = GarbageCollector(), old_garbage(MAX_BLOCKS + 10_000)
        collector.collect_if_grown()
        assert garbage() is not None
    """)
