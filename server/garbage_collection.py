"""Collects a server's cyclic garbage without long pauses.

Closed topics and connections need no collection (`serverlib.runtime.cycles`), but libraries and
error paths leave cycles too. Python's full collection stops all threads, in a large heap for longer
than a metadata session lasts. A server therefore lets Python collect only young objects, and looks
at the old ones when the heap has grown by half.

In a large heap, it marks the reachable objects in short turns of the event loop, and moves the
others back to the youngest generation. Python's collector then decides about them, so a mark that
is wrong or outdated can only delay the freeing of an object.
"""

import asyncio
import ctypes
import gc
import sys
from collections import defaultdict, deque
from collections.abc import Iterable
from functools import partial
from typing import Final

from magnetar.runtime.allocator import return_freed_memory
from magnetar.runtime.clock import yield_to_loop
from server.memory_limit import memory_limit, resident_bytes

YOUNG_OBJECTS: Final = 50_000
YOUNG_INTERVAL_S: Final = 0.1
"""A collection takes as long as the objects need that were created since the last one."""
RETURN_INTERVAL_S: Final = 2.0
"""How often a server that uses over half of its memory limit returns freed memory."""
CHECK_INTERVAL_S: Final = 10.0
MIN_GROWTH_BLOCKS: Final = 100_000
GROWTH_BYTES: Final = 128 << 20
"""This much growth also starts a collection, because a small cycle can hold large messages."""
MAX_POSTPONED_CHECKS: Final = 3
"""A heap that grows fast is usually loading topics. Clients wait for that, and it is all alive."""
MAX_BLOCKS: Final = 200_000
"""The largest heap that is collected in one pause."""
OBJECTS_PER_TURN: Final = 1_000
MARKING_PAUSE_S: Final = 0.004
"""The pause after each turn of marking, which leaves most of the core to the clients."""
MAX_SUSPECTS: Final = 500_000
"""The most old objects in one pause. A cycle that needs more than this is never freed."""

_NEVER: Final = (1 << 31) - 1
_REGION_BITS: Final = 16
_OBJECT_BITS: Final = 5
"""An object that can be part of a cycle has at least 32 bytes."""


class GarbageCollector:
    """Create it when the server has started. What exists by then is never collected."""

    def __init__(self) -> None:
        gc.collect()
        gc.freeze()
        gc.set_threshold(YOUNG_OBJECTS, 1, _NEVER)
        # Python 3.14.0 to 3.14.4 have no third threshold. Their automatic collections, and those
        # of generation 1, can mark the whole heap in one pause.
        self._is_incremental = gc.get_threshold()[2] != _NEVER
        if self._is_incremental:
            gc.set_threshold(0)
        gc.enable()
        self._frozen_blocks = sys.getallocatedblocks()
        self._live_blocks = 0
        self._live_bytes = resident_bytes()
        self._limit_bytes = memory_limit()

    async def run(self) -> None:
        await asyncio.gather(
            self._collect_young_forever(), self._collect_old_forever(), self._return_forever()
        )

    async def _collect_young_forever(self) -> None:
        # Python subtracts freed objects from its count, so new objects that replace old ones would
        # make the young generation as large as the heap.
        while True:
            await asyncio.sleep(YOUNG_INTERVAL_S)
            gc.collect(0 if self._is_incremental else 1)

    async def _return_forever(self) -> None:
        while self._limit_bytes is not None:
            await asyncio.sleep(RETURN_INTERVAL_S)
            if 2 * resident_bytes() > self._limit_bytes:
                await asyncio.to_thread(return_freed_memory)

    async def _collect_old_forever(self) -> None:
        postponed = 0
        while True:
            blocks = self._blocks()
            await asyncio.sleep(CHECK_INTERVAL_S)
            is_growing = self._blocks() > blocks + MIN_GROWTH_BLOCKS
            has_room = self._limit_bytes is None or 2 * resident_bytes() < self._limit_bytes
            if is_growing and has_room and postponed < MAX_POSTPONED_CHECKS:
                postponed += 1
            else:
                postponed = 0
                await self.collect_if_grown()

    async def collect_if_grown(self) -> None:
        blocks = self._blocks()
        self._live_blocks = min(self._live_blocks, blocks)
        max_blocks = self._live_blocks + max(self._live_blocks // 2, MIN_GROWTH_BLOCKS)
        size_bytes = resident_bytes()
        self._live_bytes = min(self._live_bytes, size_bytes)
        if blocks > max_blocks or size_bytes > self._live_bytes + GROWTH_BYTES:
            # Python counts no blocks with another allocator, such as PYTHONMALLOC=malloc.
            if sys.getallocatedblocks() and blocks <= MAX_BLOCKS:
                gc.collect()
            else:
                await _collect_in_turns()
            self._live_blocks = min(blocks, self._blocks())
            self._live_bytes = min(size_bytes, resident_bytes())

    def _blocks(self) -> int:
        return sys.getallocatedblocks() - self._frozen_blocks


class _Marks:
    """A set of addresses, which takes a 32nd of the heap's size and keeps no object alive."""

    def __init__(self) -> None:
        self._regions = defaultdict[int, bytearray](
            partial(bytearray, 1 << _REGION_BITS - _OBJECT_BITS)
        )
        self._work = 0

    def add(self, objects: Iterable[object]) -> list[object]:
        """Mark the objects, and return those that had no mark."""
        added = []
        for value in filter(gc.is_tracked, objects):
            address = id(value)
            region = self._regions[address >> _REGION_BITS]
            index = (address >> _OBJECT_BITS) % len(region)
            if not region[index]:
                region[index] = True
                added.append(value)
        return added

    async def add_reachable(
        self, pending: list[object], *, pause_s: float = 0.0, added: list[object] | None = None
    ) -> None:
        """Mark these objects and all that they reach, and append the newly marked to `added`."""
        while pending:
            taken = _take(pending, OBJECTS_PER_TURN)
            unmarked = self.add(taken)
            pending += gc.get_referents(*unmarked)
            if added is not None:
                added += unmarked
            self._work += len(taken)
            if self._work >= OBJECTS_PER_TURN:
                self._work = 0
                await asyncio.sleep(pause_s)


async def _collect_in_turns() -> None:
    marks = _Marks()
    roots = [sys.modules, asyncio.get_running_loop(), *asyncio.all_tasks()]
    await marks.add_reachable(roots, pause_s=MARKING_PAUSE_S)
    old = gc.get_objects(generation=2)
    groups: list[list[object]] = [[]]
    while old:
        if len(groups[-1]) >= OBJECTS_PER_TURN:
            groups.append([])
        await marks.add_reachable(_take(old, OBJECTS_PER_TURN // 10), added=groups[-1])
    # A group has whole cycles, and refers only to earlier groups, so the last one goes first.
    for group in reversed(groups):
        while group:
            _make_young(_take(group, MAX_SUSPECTS))
            gc.collect(0)
            await yield_to_loop()


def _take(objects: list[object], count: int) -> list[object]:
    taken = objects[-count:]
    del objects[-count:]
    return taken


def _make_young(objects: list[object]) -> None:
    """Move objects to the youngest generation, which only Python's stable C API can do."""
    prototype = ctypes.PYFUNCTYPE(None, ctypes.c_void_p)
    untrack = prototype(("PyObject_GC_UnTrack", ctypes.pythonapi))
    track = prototype(("PyObject_GC_Track", ctypes.pythonapi))
    addresses = [*map(id, objects)]
    # Tracking an object twice is fatal. No bytecode, and thus no other thread, may run in between.
    gc.disable()
    try:
        deque(zip(map(untrack, addresses), map(track, addresses), strict=True), maxlen=0)
    finally:
        gc.enable()
