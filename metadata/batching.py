"""Starts calls together, so that ZooKeeper receives their reads as one request."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from itertools import islice
from typing import Final

BATCH_SIZE: Final = 32


async def in_batches[Item, Result](
    call: Callable[[Item], Awaitable[Result]], items: Iterable[Item]
) -> AsyncIterator[tuple[Item, Result]]:
    """Yield each item with the result of its call, in order.

    An error is raised in the place of its item, after all calls of its batch have ended.
    """
    left = iter(items)
    while batch := [*islice(left, BATCH_SIZE)]:
        results = await asyncio.gather(*map(call, batch), return_exceptions=True)
        for item, result in zip(batch, results, strict=True):
            if isinstance(result, BaseException):
                raise result
            yield item, result
