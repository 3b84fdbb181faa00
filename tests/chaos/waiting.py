"""Bounded waiting, and the two ways in which a scenario does not pass."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from typing import Any, Final

LIMIT_S: Final = 120.0


class Failure(Exception):
    """The cluster did not do what it must."""


class FaultMissed(Failure):
    """The fault had no effect, for example because a topic had just moved. The cluster is whole,
    and the scenario can be repeated."""


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise Failure(otherwise)


async def until(what: str, probe: Callable[[], Any], pause_s: float = 0.2) -> Any:
    """The first true result of `probe`, which may be asynchronous. Raises Failure."""
    try:
        async with asyncio.timeout(LIMIT_S):
            while True:
                result = probe()
                if result := await result if inspect.isawaitable(result) else result:
                    return result
                await asyncio.sleep(pause_s)
    except TimeoutError:
        raise Failure(f"waited {LIMIT_S:g} s in vain until {what}") from None
