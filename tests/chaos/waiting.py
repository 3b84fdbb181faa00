"""Bounded waiting, and the two ways in which a scenario does not pass."""

from collections.abc import Callable
from typing import Any, Final

from tests.support.waiting import WaitTimeout, eventually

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


async def require_eventually(what: str, probe: Callable[[], Any], pause_s: float = 0.2) -> Any:
    """Return the first true result of `probe`, which may be asynchronous, or raise Failure."""
    try:
        return await eventually(probe, what=what, timeout_s=LIMIT_S, pause_s=pause_s, ignoring=())
    except WaitTimeout as timeout:
        raise Failure(str(timeout)) from None
    except TimeoutError as error:
        raise Failure(f"a request timed out while waiting until {what}") from error
