"""Waiting for a condition, in an asynchronous and a blocking form."""

import asyncio
import inspect
import time
from collections.abc import Callable
from itertools import count
from typing import Any

from magnetar.errors import ResourceNotFound, TopicNotFound

TIMEOUT_S = 30.0
PAUSE_S = 0.01
TURNS_WITHOUT_PAUSE = 1_000
NOT_CREATED_YET = (ResourceNotFound, TopicNotFound)


class WaitTimeout(AssertionError):
    """A condition did not become true in time."""


async def eventually(
    condition: Callable[[], Any],
    expected: object = None,
    *,
    what: str = "",
    timeout_s: float = TIMEOUT_S,
    pause_s: float | None = None,
    ignoring: tuple[type[Exception], ...] = NOT_CREATED_YET,
    between: Callable[[], object] = lambda: None,
) -> Any:
    """Call `condition` until it returns a true value, and return that value.

    Args:
        condition: A plain or an asynchronous function.
        expected: The value to wait for, in place of any true one. It cannot be None.
        what: What is awaited, for the failure's message. The default is the condition's source.
        timeout_s: The limit by the event loop's clock. It also ends a condition that hangs.
        pause_s: The pause between two calls. The default is `PAUSE_S`, but a plain condition is
            first called at each turn of the event loop, since work in memory needs no time.
        ignoring: The errors of the condition that mean "not yet".
        between: A function to call before each pause, which may poll a client or raise an error.

    Raises:
        WaitTimeout: The time is over.
    """
    __tracebackhide__ = True
    last: object = "none, since the condition did not return"
    try:
        async with asyncio.timeout(timeout_s) as limit:
            for attempt in count():
                needs_pause = attempt >= TURNS_WITHOUT_PAUSE
                try:
                    value = condition()
                    if inspect.isawaitable(value):
                        needs_pause = True
                        value = await value
                except ignoring as error:
                    last = error
                else:
                    if _is_awaited(value, expected):
                        return value
                    last = value
                between()
                default_pause_s = PAUSE_S if needs_pause else 0
                await asyncio.sleep(default_pause_s if pause_s is None else pause_s)
    except TimeoutError:
        if not limit.expired():
            raise
    raise _timeout(what or _source_of(condition), expected, last, timeout_s)


def eventually_blocking(
    condition: Callable[[], Any],
    expected: object = None,
    *,
    what: str = "",
    timeout_s: float = TIMEOUT_S,
    pause_s: float = PAUSE_S,
    ignoring: tuple[type[Exception], ...] = NOT_CREATED_YET,
    between: Callable[[], object] = lambda: None,
) -> Any:
    """Wait as `eventually` does, but block the thread. A call that hangs is not interrupted."""
    __tracebackhide__ = True
    deadline_s = time.monotonic() + timeout_s
    while True:
        try:
            last = condition()
            if inspect.iscoroutine(last):
                last = asyncio.run(last)
        except ignoring as error:
            last = error
        else:
            if _is_awaited(last, expected):
                return last
        if time.monotonic() >= deadline_s:
            raise _timeout(what or _source_of(condition), expected, last, timeout_s)
        between()
        time.sleep(pause_s)


def _is_awaited(value: object, expected: object) -> bool:
    return bool(value) if expected is None else value == expected


def _source_of(condition: Callable[[], Any]) -> str:
    try:
        return f"`{' '.join(inspect.getsource(condition).split())}`"
    except OSError, TypeError:
        return repr(condition)


def _timeout(what: str, expected: object, last: object, timeout_s: float) -> WaitTimeout:
    wanted = "" if expected is None else f", not {expected!r}"
    return WaitTimeout(
        f"timed out after {timeout_s:g} s waiting until {what}: the last value was {last!r}{wanted}"
    )
