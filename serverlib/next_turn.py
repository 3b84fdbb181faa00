"""Runs many callbacks in the next turn of the event loop, for the cost of scheduling one."""

import asyncio
from collections.abc import Callable


class NextTurn:
    """Like `loop.call_soon`, without a handle for each callback. One process owns it."""

    __slots__ = ("_due",)

    def __init__(self) -> None:
        self._due: list[Callable[[], None]] = []

    def call(self, callback: Callable[[], None]) -> None:
        """Call `callback` after those that were added before it."""
        if not self._due:
            asyncio.get_running_loop().call_soon(self._run)
        self._due.append(callback)

    def _run(self) -> None:
        due = self._due
        self._due = []
        for callback in due:
            try:
                callback()
            except Exception as error:
                report_exception(error)


def report_exception(error: Exception) -> None:
    """Report a callback's exception as the event loop would, if the callback had been its own."""
    context = {"message": "exception in a callback", "exception": error}
    asyncio.get_running_loop().call_exception_handler(context)
