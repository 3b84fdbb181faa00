"""Turns an operation with a completion callback into an awaitable."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from magnetar.errors import MagnetarError
from serverlib.runtime.cycles import free_when_unused

OnDone = Callable[[MagnetarError | None], None]
"""A callback that is called once, with None on success or with the error on failure."""


async def done(begin: Callable[[OnDone], None]) -> None:
    """Start an operation by calling `begin` with a completion callback, and wait for the callback.

    If the operation fails, raise its error.
    """
    ended: asyncio.Future[MagnetarError | None] = asyncio.get_running_loop().create_future()

    def on_done(error: MagnetarError | None) -> None:
        if not ended.done():
            ended.set_result(error)

    begin(on_done)
    error = await ended
    if error is not None:
        free_when_unused(error)
        raise error
