"""Splits a long loop into short turns of the event loop."""

from collections.abc import AsyncIterator, Iterable
from typing import Final

from magnetar.runtime.clock import yield_to_loop

ITEMS_PER_TURN: Final = 200


async def in_turns[Item](
    items: Iterable[Item], per_turn: int = ITEMS_PER_TURN
) -> AsyncIterator[Item]:
    """Yield the items, and let other tasks run after every `per_turn`. They must not change."""
    for number, item in enumerate(items, 1):
        yield item
        if number % per_turn == 0:
            await yield_to_loop()
