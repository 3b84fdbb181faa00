"""Breaks the reference cycles of a server's closed objects, so that reference counts free them.

The parts of a topic or a connection refer to each other. Those references cannot be dropped at the
close, because cancelled tasks, callbacks and requests in progress still follow them. An object
therefore calls `free_when_unused`, and its attributes are deleted once the reference counts prove
that no code can reach it. The work is proportional to the closed object, not to the heap.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import weakref
from collections import Counter
from collections.abc import Container, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain
from types import AsyncGeneratorType, CoroutineType, GeneratorType, MemberDescriptorType
from typing import Final

from magnetar.runtime.clock import yield_to_loop

FIRST_DELAY_S: Final = 0.02
"""The time for cancelled tasks to end. It doubles whenever an object is still in use."""
MAX_DELAY_S: Final = 30.0
CLOSES_PER_GROUP: Final = 32
OBJECTS_PER_TURN: Final = 2_000

_RESUMABLE: Final = (CoroutineType, GeneratorType, AsyncGeneratorType)
"""Freeing one runs its `finally` blocks, so what it refers to counts as in use."""
_OWN_REFERENCES: Final = 2
"""Those of `_Group._objects` and of the argument of `getrefcount`."""

_Ids = list[int]


class _Group:
    """Some closed objects, and all objects that only they refer to.

    It works with ids, because a variable that holds an object would count as a use.
    """

    def __init__(self, closed: Container[int], examined: set[int]) -> None:
        self._closed = closed
        self._examined = examined
        self._objects: dict[int, object] = {}
        self._members: dict[int, None] = {}
        self._references = Counter[int]()
        self._work = 0

    def add(self, closed: object) -> None:
        if closed is not None and id(closed) not in self._examined:
            self._objects[id(closed)] = closed
            self._members[id(closed)] = None

    async def free_unused(self) -> None:
        await self._find_members()
        await self._drop_used_members()
        # Other tasks have run meanwhile. Only this count, within one turn, is the proof.
        self._references = Counter(self._referents(self._members))
        if not any(map(self._has_other_references, self._members)):
            for key in self._members:
                unused = self._objects[key]
                if key in self._closed:
                    _delete_attributes(unused)
                elif isinstance(unused, BaseException):
                    unused.__traceback__ = None
        self._objects.clear()

    async def _find_members(self) -> None:
        pending = [*self._members]
        while pending:
            referents = self._referents(await self._take(pending))
            self._references.update(referents)
            for key in dict.fromkeys(referents):
                if key not in self._members and self._belongs(key):
                    self._members[key] = None
                    pending.append(key)
        self._examined.update(filter(self._closed.__contains__, self._members))

    def _belongs(self, key: int) -> bool:
        if key in self._closed:
            return key not in self._examined
        if self._has_other_references(key):
            return _may_have_traceback(self._objects[key])
        return type(self._objects[key]) not in _RESUMABLE

    async def _drop_used_members(self) -> None:
        pending = [*filter(self._has_other_references, self._members)]
        for key in pending:
            del self._members[key]
        while pending:
            for key in self._referents(await self._take(pending)):
                if key in self._members:
                    del self._members[key]
                    pending.append(key)

    async def _take(self, pending: _Ids) -> _Ids:
        if self._work >= OBJECTS_PER_TURN:
            self._work = 0
            await yield_to_loop()
        taken = pending[-OBJECTS_PER_TURN:]
        del pending[-OBJECTS_PER_TURN:]
        self._work += len(taken)
        return taken

    def _referents(self, keys: Iterable[int]) -> _Ids:
        found = [*filter(gc.is_tracked, gc.get_referents(*map(self._objects.__getitem__, keys)))]
        ids = [*map(id, found)]
        self._objects.update(zip(ids, found, strict=True))
        return ids

    def _has_other_references(self, key: int) -> bool:
        return sys.getrefcount(self._objects[key]) - _OWN_REFERENCES != self._references[key]


def _may_have_traceback(value: object) -> bool:
    """The frames of a traceback often refer to their error, or to the task that has raised it."""
    return isinstance(value, BaseException) or (isinstance(value, asyncio.Future) and value.done())


def _delete_attributes(closed: object) -> None:
    getattr(closed, "__dict__", {}).clear()
    for kind in type(closed).__mro__:
        for name in vars(kind).get("__slots__", ()):
            if isinstance(slot := vars(kind).get(name), MemberDescriptorType):
                with suppress(AttributeError):
                    slot.__delete__(closed)


class _CycleBreaker:
    """Watches the closed objects that are still in memory, without keeping them there."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._closed: dict[int, weakref.ref[object]] = {}
        self._waiting: dict[float, list[list[weakref.ref[object]]]] = {}
        """The objects of each close, by the delay of their next check."""
        self._due = asyncio.Queue[float]()

    def add(self, objects: Iterable[object]) -> None:
        added = {
            id(closed): weakref.ref(closed, partial(self._closed.pop, id(closed)))
            for closed in objects
            if closed is not None and id(closed) not in self._closed
        }
        self._closed |= added
        self._check_later(added.values(), FIRST_DELAY_S)

    def _check_later(self, references: Iterable[weakref.ref[object]], delay_s: float) -> None:
        if remaining := [reference for reference in references if reference() is not None]:
            if delay_s not in self._waiting:
                self._loop.call_later(delay_s, self._due.put_nowait, delay_s)
            self._waiting.setdefault(delay_s, []).append(remaining)

    async def run(self) -> None:
        while True:
            delay_s = await self._due.get()
            closes = self._waiting.pop(delay_s)
            examined = set[int]()  # or else each of a topic's consumers would examine the topic
            for first in range(0, len(closes), CLOSES_PER_GROUP):
                together = closes[first : first + CLOSES_PER_GROUP]
                group = _Group(self._closed, examined)
                for reference in chain.from_iterable(together):
                    group.add(reference())
                await group.free_unused()
                for references in together:
                    self._check_later(references, min(2 * delay_s, MAX_DELAY_S))
                await yield_to_loop()


_breakers: Final[list[_CycleBreaker]] = []


def free_when_unused(*closed: object) -> None:
    """Free these objects as soon as only closed objects refer to them. Until then, they work.

    Name at least one object of each cycle. They must allow weak references, and None is skipped.
    Outside `breaking_cycles`, as in the simulator, this does nothing.
    """
    if _breakers:
        _breakers[-1].add(closed)


@contextmanager
def breaking_cycles() -> Iterator[None]:
    """Serve the process's calls of `free_when_unused`, which must come from the running loop."""
    breaker = _CycleBreaker()
    task = asyncio.create_task(breaker.run(), name="breaking cycles")
    _breakers.append(breaker)
    try:
        yield
    finally:
        _breakers.remove(breaker)
        task.cancel()
