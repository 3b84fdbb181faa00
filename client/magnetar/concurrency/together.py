"""Runs coroutines concurrently, and waits for all of them to end before returning."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from itertools import chain, islice
from typing import Any, Final, NoReturn

from magnetar.errors import MagnetarError

LAST_CHANCE_S: Final = 1.0
"""How long a connection may keep sending pending data after its task was cancelled at exit."""


async def all_done(work: Iterable[Awaitable[object]]) -> None:
    """Wait for all the awaitables to finish, then raise the first error, if any."""
    for result in await asyncio.gather(*work, return_exceptions=True):
        if isinstance(result, BaseException):
            try:
                raise result
            finally:
                del result  # its traceback has this frame


async def for_each[Item](
    visit: Callable[[Item], Awaitable[None]], items: Iterable[Item], at_once: int
) -> None:
    """Call `visit` for each item, `at_once` at a time. The first error cancels the other calls."""
    left = iter(items)

    async def work(first: Item) -> None:
        for item in chain([first], left):
            await visit(item)

    tasks = [asyncio.create_task(work(item)) for item in islice(left, at_once)]
    try:
        await asyncio.gather(*tasks)
    except BaseException:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        raise


async def until_one_fails(*work: Coroutine[Any, Any, NoReturn]) -> MagnetarError:
    """Run the coroutines concurrently until one fails, then cancel the rest.

    Returns the exception of the failed coroutine if it is a MagnetarError. Any other exception is
    raised.
    """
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
    """Give a connection a short time to send pending data after its task was cancelled.

    `asyncio.run` and many SIGTERM handlers cancel every task at exit, even if the task still has
    messages to send.

    The argument `serving` is a coroutine that runs the connection. The argument `done` is a
    coroutine that returns once all data is sent. This function cancels both as soon as either ends,
    or after LAST_CHANCE_S seconds.
    """
    tasks = [asyncio.get_running_loop().create_task(one) for one in (serving, done)]
    try:
        await asyncio.wait(tasks, timeout=LAST_CHANCE_S, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
