"""Lets work continue when its caller is cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TypeVar

Result = TypeVar("Result")


def shielded(work: Awaitable[Result]) -> asyncio.Future[Result]:
    """Like `asyncio.shield`, but an error without a caller is not logged as never retrieved."""
    task = asyncio.ensure_future(work)
    task.add_done_callback(lambda done: done.cancelled() or done.exception())
    return asyncio.shield(task)
