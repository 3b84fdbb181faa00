"""Repeats a call that failed, with pauses that double and follow the injected clock."""

import math
from collections.abc import Awaitable, Callable
from functools import cache

from tenacity import AsyncRetrying, RetryCallState, retry_if_exception, wait_exponential

from magnetar.runtime.clock import Clock


async def retried[Result](
    call: Callable[[], Awaitable[Result]],
    should_retry: Callable[[BaseException], bool],
    clock: Clock,
    *,
    first_s: float,
    max_s: float,
    limit_s: float = math.inf,
    before_pause: Callable[[BaseException], Awaitable[None]] | None = None,
) -> Result:
    """Return the result of `call`, or raise its last error. A cancellation is never retried.

    `limit_s` counts from the first failure.
    """
    first_failure_s = cache(clock.monotonic_s)

    async def attempt() -> Result:  # tenacity awaits only coroutine functions
        return await call()

    async def before_sleep(state: RetryCallState) -> None:
        if before_pause and state.outcome and (error := state.outcome.exception()):
            await before_pause(error)

    retrying = AsyncRetrying(
        sleep=clock.sleep,
        retry=retry_if_exception(
            lambda error: isinstance(error, Exception) and should_retry(error)
        ),
        wait=wait_exponential(first_s, max_s),
        stop=lambda _: first_failure_s() + limit_s <= clock.monotonic_s(),
        before_sleep=before_sleep,
        reraise=True,
    )
    return await retrying(attempt)
