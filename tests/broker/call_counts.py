"""Counts the function calls that a message causes."""

import asyncio
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from types import FrameType

from tests.support.idle_time import time_passes_only_when_idle

ROOT = Path(__file__).parents[2]
ROUNDS = 5
COUNTS = 3
SENDS = (1 + COUNTS) * ROUNDS
"""How often `calls_per_message` calls each function."""


async def calls_per_message(sends: Sequence[Callable[[], Awaitable[object]]]) -> Counter[str]:
    """Let each function send and await messages. Return the calls by `file:function`.

    The calls are counted on virtual time, so a busy machine fires no timers. Sockets and threads
    can still split a turn's work, so the lowest of several counts is returned.
    """
    with time_passes_only_when_idle():
        await _send_rounds(sends)
        return min([await _count_once(sends) for _ in range(COUNTS)], key=Counter.total)


async def _send_rounds(sends: Sequence[Callable[[], Awaitable[object]]]) -> None:
    async def repeat(send: Callable[[], Awaitable[object]]) -> None:
        for _ in range(ROUNDS):
            await send()

    await asyncio.gather(*map(repeat, sends))


async def _count_once(sends: Sequence[Callable[[], Awaitable[object]]]) -> Counter[str]:
    calls: Counter[tuple[str, str]] = Counter()

    def count(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            calls[frame.f_code.co_filename, frame.f_code.co_name] += 1

    before = sys.getprofile()
    sys.setprofile(count)
    try:
        await _send_rounds(sends)
    finally:
        sys.setprofile(before)
    found: Counter[str] = Counter()
    for (file, function), number in calls.items():
        found[f"{file.removeprefix(f'{ROOT}/')}:{function}"] += number / (len(sends) * ROUNDS)
    return found


def total(calls: Counter[str], *prefixes: str) -> float:
    """Sum the calls in folders, files or `file:function`s, which must exist."""
    for prefix in prefixes:
        path, _, function = prefix.partition(":")
        found = (ROOT / path).exists() or any(ROOT.glob(f"{path}*"))
        assert found and (not function or f"def {function}(" in (ROOT / path).read_text()), prefix
    return sum(number for name, number in calls.items() if name.startswith(prefixes))
