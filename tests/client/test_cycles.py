"""A closed object keeps its attributes as long as any code can reach it."""

import asyncio
import weakref

import pytest

from serverlib.runtime import cycles


class Closed:
    def __init__(self) -> None:
        self.parts = [[self] for _ in range(3)]


def check(closed: Closed):
    return cycles._Round({id(closed)}).run([[weakref.ref(closed)]])


@pytest.mark.parametrize("turns", range(1, 14))
async def test_an_object_that_is_taken_during_its_check_stays_whole(monkeypatch, turns):
    monkeypatch.setattr(cycles, "OBJECTS_PER_TURN", 1)
    closed = Closed()
    reference = weakref.ref(closed)
    checking = asyncio.create_task(check(closed))
    del closed
    for _ in range(turns):
        await asyncio.sleep(0)

    taken = reference()
    await checking

    assert taken is None or len(taken.parts) == 3


class Part:
    def __init__(self, whole: Closed) -> None:
        self.whole = whole


@pytest.mark.parametrize("turns", range(8))
async def test_an_object_whose_part_is_taken_during_its_check_stays_whole(monkeypatch, turns):
    monkeypatch.setattr(cycles, "OBJECTS_PER_TURN", 1)
    closed = Closed()
    closed.part = Part(closed)
    reference = weakref.ref(closed.part)
    checking = asyncio.create_task(check(closed))
    del closed
    for _ in range(turns):
        await asyncio.sleep(0)

    taken = reference()
    await checking

    assert taken is None or len(taken.whole.parts) == 3


async def test_an_unfinished_generator_keeps_what_its_cleanup_needs():
    def work(closed):
        try:
            yield
        finally:
            closed.parts.clear()

    closed = Closed()
    closed.work = work(closed)
    next(closed.work)
    checking = check(closed)
    del closed

    assert await checking
