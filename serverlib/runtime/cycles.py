"""Breaks the reference cycles of a server's closed objects, so that reference counts free them.

The parts of a topic or a connection refer to each other. Those references cannot be dropped at the
close, because cancelled tasks, callbacks and requests in progress still follow them. An object
therefore calls `free_when_unused`, and its attributes are deleted once the reference counts prove
that no code can reach it. The work is proportional to the closed object, not to the heap.

A short-lived object needs none of this, because Python frees it with the other young objects.
"""

import asyncio
import gc
import sys
import weakref
from collections import Counter
from collections.abc import Container, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain, filterfalse
from types import AsyncGeneratorType, CoroutineType, GeneratorType, MemberDescriptorType
from typing import Final

from magnetar.runtime.clock import SystemClock, yield_to_loop

FIRST_DELAY_S: Final = 0.15
"""The time for cancelled tasks to end, and for a server's next collection of young objects."""
RETRY_DELAY_S: Final = 0.1
RETRY_DELAY_PER_OBJECT_S: Final = 0.0002
"""This keeps the repeated checks of objects that are still in use at a few percent of a core."""
MAX_DELAY_S: Final = 30.0
CLOSES_PER_GROUP: Final = 16
OBJECTS_PER_TURN: Final = 1_000

_RESUMABLE: Final = (CoroutineType, GeneratorType, AsyncGeneratorType)
"""Freeing one runs its `finally` blocks, so what it refers to counts as in use."""
_SPECIAL: Final = (*_RESUMABLE, BaseException, asyncio.Future)
"""The types whose reference count alone does not decide whether they belong to a group."""
_OWN_REFERENCES: Final = 2
"""Those of `_Group._objects` and of the argument of `getrefcount`."""

_Ids = list[int]
_Close = list[weakref.ref[object]]
"""The objects of one call of `free_when_unused`."""


class _Round:
    """One check of some closes, in groups that are small enough for a short turn."""

    def __init__(self, closed: Container[int], joints: Container[int] = ()) -> None:
        self.closed = closed
        self.joints = joints
        """The objects that only closed ones referred to in the last round, but from several groups.

        A group follows them, so that it gets the whole of a cycle that spans several closes.
        """
        self.next_joints = set[int]()
        self.outer_references = Counter[int]()
        """How often the groups refer to each object that is not their member."""
        self.examined = set[int]()
        """Keeps each of a topic's consumers from examining the topic again."""
        self.used_objects = 0

    async def run(self, closes: list[_Close]) -> list[_Close]:
        """Free what is unused, and return the closes that still have an object."""
        for first in range(0, len(closes), CLOSES_PER_GROUP):
            group = _Group(self)
            for reference in chain.from_iterable(closes[first : first + CLOSES_PER_GROUP]):
                group.add(reference())
            await group.free_unused()
            await yield_to_loop()
        return [close for close in closes if any(kept() is not None for kept in close)]


class _Group:
    """Some closed objects, and all objects that only they refer to.

    It works with ids, because a variable that holds an object would count as a use.
    """

    def __init__(self, current: _Round) -> None:
        self._round = current
        self._closed = current.closed
        self._examined = current.examined
        self._objects: dict[int, object] = {}
        self._members: dict[int, None] = {}
        self._roots: _Ids = []
        """The members that other objects may refer to. Only members refer to the rest."""
        self._references = Counter[int]()
        self._work = 0

    def add(self, closed: object) -> None:
        if closed is not None and id(closed) not in self._examined:
            self._objects[id(closed)] = closed
            self._members[id(closed)] = None
            self._roots.append(id(closed))

    async def free_unused(self) -> None:
        await self._find_members()
        if used := [*filter(self._has_other_references, self._roots)]:
            self._find_joints()
            await self._drop_members_from(used)
        # Other tasks have run meanwhile. Only this count, within one turn, is the proof.
        if not self._is_unreachable():
            self._members.clear()
        unused = [self._objects[key] for key in self._roots if self._is_breakable(key)]
        self._objects.clear()
        while unused:  # in the same turn, or a weak reference could yield an empty object
            _drop_references(unused.pop())

    def _is_breakable(self, key: int) -> bool:
        is_error = issubclass(type(self._objects[key]), BaseException)
        return key in self._members and (is_error or key in self._closed)

    def _is_unreachable(self) -> bool:
        """Return whether all references to the members come from members."""
        keys = [*self._members]
        get = self._objects.__getitem__
        others = -_OWN_REFERENCES * len(keys)
        for first in range(0, len(keys), OBJECTS_PER_TURN):  # so that other threads can run
            part = keys[first : first + OBJECTS_PER_TURN]
            others += sum(map(sys.getrefcount, map(get, part)))
            referents = map(id, filter(gc.is_tracked, gc.get_referents(*map(get, part))))
            others -= sum(map(self._members.__contains__, referents))
            del referents
        return others == 0

    async def _find_members(self) -> None:
        objects, members, references = self._objects, self._members, self._references
        closed, joints = self._closed, self._round.joints
        pending = [*members]
        while pending:
            referents = self._referents(await self._take(pending))
            references.update(referents)
            for key in filterfalse(members.__contains__, dict.fromkeys(referents)):
                if key in closed or key in joints or issubclass(type(objects[key]), _SPECIAL):
                    if not self._belongs(key):
                        continue
                    self._roots.append(key)
                elif sys.getrefcount(objects[key]) - _OWN_REFERENCES != references[key]:
                    continue
                members[key] = None
                pending.append(key)
        self._examined.update(filter(closed.__contains__, self._roots))

    def _find_joints(self) -> None:
        outer = self._round.outer_references
        for key in filterfalse(self._members.__contains__, self._references):
            outer[key] += self._references[key]
            if outer[key] >= sys.getrefcount(self._objects[key]) - _OWN_REFERENCES:
                self._round.next_joints.add(key)

    def _belongs(self, key: int) -> bool:
        if key in self._closed:
            return key not in self._examined
        if type(self._objects[key]) in _RESUMABLE:
            return False
        if key in self._round.joints and key not in self._examined:
            self._examined.add(key)
            self._round.next_joints.add(key)
            return True
        return not self._has_other_references(key) or _may_have_traceback(self._objects[key])

    async def _drop_members_from(self, pending: _Ids) -> None:
        """Drop these members and all that they reach, because they are in use."""
        found = len(self._members)
        for key in pending:
            del self._members[key]
        while pending:
            for key in self._referents(await self._take(pending)):
                if key in self._members:
                    del self._members[key]
                    pending.append(key)
        self._round.used_objects += found - len(self._members)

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


def _drop_references(unused: object) -> None:
    if isinstance(unused, BaseException):
        unused.__traceback__ = None
    elif not isinstance(unused, asyncio.Future):
        _delete_attributes(unused)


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
        self._clock = SystemClock()
        self._closed: dict[int, weakref.ref[object]] = {}
        self._new: list[_Close] = []
        self._in_use: list[_Close] = []
        self._has_new = asyncio.Event()
        self._has_more_in_use = asyncio.Event()

    def add(self, objects: Iterable[object]) -> None:
        added = {
            id(closed): weakref.ref(closed, partial(self._closed.pop, id(closed)))
            for closed in objects
            if id(closed) not in self._closed
        }
        self._closed |= added
        self._new.append([*added.values()])
        self._has_new.set()

    async def check_new(self) -> None:
        while True:
            await self._has_new.wait()
            self._has_new.clear()
            closes = self._new
            self._new = []
            await self._clock.sleep(FIRST_DELAY_S)
            if in_use := await _Round(self._closed).run(closes):
                self._in_use += in_use
                self._has_more_in_use.set()

    async def check_again(self) -> None:
        last = _Round(self._closed)
        backoff_s = RETRY_DELAY_S
        while True:
            backoff_s = min(2 * backoff_s, MAX_DELAY_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(backoff_s if self._in_use else None):
                    await self._has_more_in_use.wait()
                backoff_s = RETRY_DELAY_S
            delay_s = RETRY_DELAY_S + last.used_objects * RETRY_DELAY_PER_OBJECT_S
            await self._clock.sleep(min(delay_s, MAX_DELAY_S))
            self._has_more_in_use.clear()
            closes = self._in_use
            self._in_use = []
            last = _Round(self._closed, last.next_joints)
            self._in_use[:0] = await last.run(closes)


_breakers: Final[list[_CycleBreaker]] = []


def free_when_unused(*closed: object) -> None:
    """Free these objects as soon as only closed objects refer to them. Until then, they work.

    Name at least one object of each cycle. For a cycle through a traceback, that can be the error
    or its task. The objects must allow weak references.

    Outside `breaking_cycles`, as in the simulator, this does nothing.
    """
    if _breakers:
        _breakers[-1].add(closed)


@contextmanager
def breaking_cycles() -> Iterator[None]:
    """Serve the process's calls of `free_when_unused`, which must come from the running loop."""
    breaker = _CycleBreaker()
    checks = breaker.check_new(), breaker.check_again()
    tasks = [asyncio.create_task(check, name="breaking cycles") for check in checks]
    _breakers.append(breaker)
    try:
        yield
    finally:
        _breakers.remove(breaker)
        for task in tasks:
            task.cancel()
