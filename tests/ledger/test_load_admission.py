"""Loads finish: they are admitted by their work, and time out only without progress."""

import asyncio
from collections import Counter

import pytest

from ledger.load_admission import (
    CONCURRENT_LARGE_LOADS,
    COST_PER_TURN,
    LARGE_ENTRIES,
    LoadAdmission,
    before_replay,
    current_load,
)

TIMEOUT_S = 30


@pytest.fixture
async def pass_seconds(monkeypatch):
    loop = asyncio.get_running_loop()
    now_s = [0.0]

    async def advance(seconds: int) -> None:
        for _ in range(2 * seconds):
            now_s[0] += 0.5
            for _ in range(6):
                await asyncio.sleep(0)

    with monkeypatch.context() as patch:
        patch.setattr(loop, "time", lambda: now_s[0])
        yield advance


def load(admission, reads: int, entries: int, then_hangs: bool = False) -> asyncio.Task:
    """Each read takes a second."""

    async def run() -> None:
        async with admission.admitted():
            for _ in range(reads):
                await asyncio.sleep(1)
                await current_load().count_read(entries, size_bytes=1)
            if then_hangs:
                await asyncio.Event().wait()

    return asyncio.create_task(run())


async def test_large_loads_outlast_the_timeout_in_turn_and_a_small_one_passes(pass_seconds):
    admission = LoadAdmission(TIMEOUT_S)
    large = [load(admission, 50, LARGE_ENTRIES) for _ in range(3 * CONCURRENT_LARGE_LOADS)]
    await pass_seconds(5)
    small = load(admission, 3, 100)

    await pass_seconds(5)
    assert small.done()
    await pass_seconds(50)
    assert sum(task.done() for task in large) == CONCURRENT_LARGE_LOADS
    await pass_seconds(100)
    assert [task.exception() for task in large] == [None] * len(large)


async def test_a_load_without_progress_holds_up_no_other_and_times_out(pass_seconds):
    admission = LoadAdmission(TIMEOUT_S)
    stuck = [load(admission, 2, LARGE_ENTRIES, True) for _ in range(CONCURRENT_LARGE_LOADS)]
    await pass_seconds(1)
    other = load(admission, 3, LARGE_ENTRIES)

    await pass_seconds(10)
    assert other.done() and not any(task.done() for task in stuck)
    await pass_seconds(TIMEOUT_S)
    assert {type(task.exception()) for task in stuck} == {TimeoutError}


async def test_all_loads_together_replay_a_bounded_amount_in_a_turn():
    admission = LoadAdmission(TIMEOUT_S)
    pieces_by_turn = Counter()
    turn = 0

    async def replay() -> None:
        async with admission.admitted():
            for _ in range(20):
                await before_replay(COST_PER_TURN // 10)
                pieces_by_turn[turn] += 1

    loads = asyncio.gather(*(replay() for _ in range(50)))
    while not loads.done():
        turn += 1
        await asyncio.sleep(0)

    assert pieces_by_turn.total() == 1_000
    assert max(pieces_by_turn.values()) <= 22
