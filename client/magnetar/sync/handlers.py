"""Runs the message handlers of a blocking client.

An exception in a handler never stops the SDK's event loop.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import copy_context
from typing import Any

from magnetar.handlers.listener import HandlerInterrupted
from magnetar.message import Message

Asynchronous = Callable[[Message], Coroutine[Any, Any, Any]]


class HandlerThreads:
    """The thread pool that runs one message handler."""

    def __init__(self, concurrency: int) -> None:
        self._concurrency = max(concurrency, 1)
        self._executor: ThreadPoolExecutor | None = None

    async def run(self, call: Callable[[Message], object], message: Message) -> object:
        """Call a handler in a thread. A cancellation does not stop the thread."""
        if self._executor is None:
            self._executor = ThreadPoolExecutor(self._concurrency, "magnetar handler")
        try:
            return await asyncio.get_running_loop().run_in_executor(
                self._executor, copy_context().run, call, message
            )
        except asyncio.CancelledError:
            # The thread continues. Later calls would time out while they wait for it.
            self.close()
            raise

    def close(self) -> None:
        """Let the threads end after their current calls."""
        executor, self._executor = self._executor, None
        if executor is not None:
            executor.shutdown(wait=False)


def in_thread(handler: Callable[[Message], object], threads: HandlerThreads) -> Asynchronous:
    """Return a handler that runs this function in a thread, with the caller's context variables."""

    def call(message: Message) -> object:
        with _as_failure():
            return handler(message)

    async def handle(message: Message) -> object:
        result = await threads.run(call, message)
        if inspect.iscoroutine(result):  # an `async def` behind a plain decorator
            with _as_failure():
                return await result
        return result

    return handle


def in_loop(handler: Asynchronous) -> Asynchronous:
    """Return a handler that runs this coroutine function in the SDK's thread."""

    async def handle(message: Message) -> object:
        with _as_failure():
            return await handler(message)

    return handle


@contextmanager
def _as_failure() -> Iterator[None]:
    """Convert exceptions that asyncio cannot handle to HandlerInterrupted.

    SystemExit and KeyboardInterrupt would stop the event loop, and StopIteration cannot be set on a
    future.
    """
    try:
        yield
    except (SystemExit, KeyboardInterrupt, StopIteration) as error:
        raise HandlerInterrupted(repr(error)) from error
