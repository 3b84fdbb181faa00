"""Turns an operation with a completion callback into an awaitable."""

import asyncio
from collections.abc import Callable

from magnetar.errors import MagnetarError
from serverlib.runtime.cycles import free_when_unused

OnDone = Callable[[MagnetarError | None], None]
"""A callback that is called once, with None on success or with the error on failure."""
Outcome = asyncio.Future[MagnetarError | None]


async def done(begin: Callable[[OnDone], None]) -> None:
    """Start an operation by calling `begin` with a completion callback, and wait for the callback.

    If the operation fails, raise its error.
    """
    await succeeded(started(begin))


def started(begin: Callable[[OnDone], None]) -> Outcome:
    """Start an operation as `done` does, for a caller that awaits `succeeded` later or never."""
    ended: Outcome = asyncio.get_running_loop().create_future()

    def on_done(error: MagnetarError | None) -> None:
        if not ended.done():
            ended.set_result(error)

    begin(on_done)
    return ended


async def succeeded(outcome: Outcome) -> None:
    """Wait for an operation that `started` has begun, and raise its error if it fails."""
    error = await outcome
    if error is not None:
        free_when_unused(error)
        raise error
