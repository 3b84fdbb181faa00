"""Lets work continue when its caller is cancelled."""

import asyncio
from collections.abc import Awaitable


def shield[Result](work: Awaitable[Result]) -> asyncio.Future[Result]:
    """Like `asyncio.shield`, which logs even errors that another caller gets."""
    inner = asyncio.ensure_future(work)
    if inner.done():
        return inner
    outer: asyncio.Future[Result] = inner.get_loop().create_future()

    def pass_on(_inner: object) -> None:
        if inner.cancelled():
            outer.cancel()
        elif (error := inner.exception()) is None and not outer.done():
            outer.set_result(inner.result())
        elif error is not None and not outer.done():
            outer.set_exception(error)

    inner.add_done_callback(pass_on)
    outer.add_done_callback(lambda _outer: inner.remove_done_callback(pass_on))
    return outer


def shielded[Result](work: Awaitable[Result]) -> asyncio.Future[Result]:
    """Like `shield`, but an error without a caller is not logged as never retrieved."""
    task = asyncio.ensure_future(work)
    task.add_done_callback(lambda done: done.cancelled() or done.exception())
    return shield(task)
