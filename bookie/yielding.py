"""Long loops that let other tasks run."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from typing import TypeVar

from magnetar.runtime.clock import yield_to_loop

T = TypeVar("T")


async def with_yields(items: Iterable[T]) -> AsyncIterator[T]:
    """The same items, with regular pauses for other tasks: there may be very many."""
    for number, item in enumerate(items, 1):
        yield item
        if number % 256 == 0:
            await yield_to_loop()
