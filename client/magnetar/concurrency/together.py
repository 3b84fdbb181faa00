"""Runs coroutines concurrently and ends all of them before returning."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Coroutine, Iterable
from typing import Any, Final, NoReturn

from magnetar.errors import MagnetarError

LAST_CHANCE_S: Final = 1.0
"""Time to finish outstanding work after all tasks of a program were cancelled."""


async def all_done(work: Iterable[Awaitable[None]]) -> None:
    """Wait until all are done, then raise the first error."""
    for result in await asyncio.gather(*work, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result


async def until_one_fails(*work: Coroutine[Any, Any, NoReturn]) -> MagnetarError:
    """Return the first MagnetarError; any other exception is raised."""
    tasks = [asyncio.get_running_loop().create_task(one) for one in work]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    error = next(task.exception() for task in tasks if task in done)
    if isinstance(error, MagnetarError):
        return error
    assert error is not None
    raise error


async def last_chance(serving: Coroutine[Any, Any, None], done: Coroutine[Any, Any, None]) -> None:
    """Run `serving` until `done` returns, either of them fails, or the time is up.

    `asyncio.run` cancels every task when its program ends, and so do handlers of SIGTERM: also
    those that carry what the program has sent just before.
    """
    tasks = [asyncio.get_running_loop().create_task(one) for one in (serving, done)]
    try:
        await asyncio.wait(tasks, timeout=LAST_CHANCE_S, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
