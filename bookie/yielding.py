"""Iteration that yields to the event loop, so that long loops do not block other tasks."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from typing import TypeVar

from magnetar.runtime.clock import yield_to_loop

T = TypeVar("T")


async def with_yields(items: Iterable[T]) -> AsyncIterator[T]:
    """Iterate over the items, regularly yielding to the event loop."""
    for number, item in enumerate(items, 1):
        yield item
        if number % 256 == 0:
            await yield_to_loop()
