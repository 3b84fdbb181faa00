"""Counts the function calls that a message causes."""

from __future__ import annotations

import asyncio
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from types import FrameType

ROOT = Path(__file__).parents[2]
ROUNDS = 5


async def calls_per_message(sends: Sequence[Callable[[], Awaitable[object]]]) -> Counter[str]:
    """Let each function send and await messages. Return the calls by `file:function`."""
    calls: Counter[tuple[str, str]] = Counter()

    def count(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            calls[frame.f_code.co_filename, frame.f_code.co_name] += 1

    async def repeat(send: Callable[[], Awaitable[object]]) -> None:
        for _ in range(ROUNDS):
            await send()

    await asyncio.gather(*map(repeat, sends))
    before = sys.getprofile()
    sys.setprofile(count)
    try:
        await asyncio.gather(*map(repeat, sends))
    finally:
        sys.setprofile(before)
    found: Counter[str] = Counter()
    for (file, function), number in calls.items():
        found[f"{file.removeprefix(f'{ROOT}/')}:{function}"] += number / (len(sends) * ROUNDS)
    return found


def total(calls: Counter[str], *prefixes: str) -> float:
    return sum(number for name, number in calls.items() if name.startswith(prefixes))
