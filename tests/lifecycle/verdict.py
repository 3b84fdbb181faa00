"""Violations, and waiting for a condition without a verdict that depends on speed."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextvars import ContextVar

LOST = "a confirmed message is lost"
GONE = "a message is readable that must be gone"
TWICE = "an id or an offset names two messages"
REFUSAL = "a refused call changed something"
SEND = "a failed send was hidden"
FALSE_FAILURE = "a healthy message was counted as failed"
ACCESS = "a login or a permission differs from what was set"
MANUAL = "the manual is contradicted"
"""The rule for any other documented behaviour that a step relies on."""

TIMEOUT_S = ContextVar("timeout_s", default=60.0)
"""How long a condition may take to come true. Only a failing run waits that long."""
MIN_ATTEMPTS = 20


class Violation(Exception):
    def __init__(self, rule: str, evidence: str) -> None:
        super().__init__(f"{rule}: {evidence}")


def require(holds: object, rule: str, evidence: str) -> None:
    if not holds:
        raise Violation(rule, evidence)


async def attempts() -> AsyncIterator[int]:
    """Yield attempt numbers with growing pauses, until the timeout and `MIN_ATTEMPTS` are reached.

    The minimum gives a process that was suspended a fair number of attempts.
    """
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + TIMEOUT_S.get()
    attempt = 0
    while attempt < MIN_ATTEMPTS or loop.time() < deadline_s:
        yield attempt
        await asyncio.sleep(min(0.01 * 1.5 ** min(attempt, 20), 0.5))
        attempt += 1


async def repeat_check(check: Callable[[], Awaitable[object]]) -> None:
    """Repeat `check` until it raises no Violation. After the last attempt, raise that Violation."""
    async for _ in attempts():
        try:
            await check()
        except Violation as violation:
            last = violation
        else:
            return
    raise last


async def require_eventually(holds: Callable[[], object], what: str) -> None:
    """Wait until the function, plain or asynchronous, returns something true."""

    async def check() -> None:
        found = holds()
        require(
            await found if isinstance(found, Awaitable) else found,
            MANUAL,
            f"timed out waiting until {what}",
        )

    await repeat_check(check)


def listed(numbers: Iterable[int] | Iterable[str]) -> str:
    return " ".join(map(str, sorted(numbers)))
