"""Bounded waiting, and the two ways in which a scenario does not pass."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from typing import Any, Final

LIMIT_S: Final = 120.0


class Failure(Exception):
    """The cluster violated a requirement."""


class FaultMissed(Failure):
    """A fault had no effect, for example because a topic had just moved.

    The cluster is healthy, and the scenario can be repeated.
    """


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise Failure(otherwise)


async def until(what: str, probe: Callable[[], Any], pause_s: float = 0.2) -> Any:
    """Return the first true result of `probe`, which may be asynchronous, or raise Failure."""
    try:
        async with asyncio.timeout(LIMIT_S):
            while True:
                result = probe()
                if result := await result if inspect.isawaitable(result) else result:
                    return result
                await asyncio.sleep(pause_s)
    except TimeoutError:
        raise Failure(f"timed out after {LIMIT_S:g} s waiting until {what}") from None
