"""Runs the handlers of a blocking client, so that no handler can end the SDK's thread."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Executor
from contextlib import contextmanager
from contextvars import copy_context
from typing import Any

from magnetar.handlers.listener import HandlerInterrupted
from magnetar.message import Message

Asynchronous = Callable[[Message], Coroutine[Any, Any, Any]]


def in_thread(handler: Callable[[Message], object], executor: Executor) -> Asynchronous:
    """Return a handler that runs this function in a thread, with the caller's context variables."""
    def call(message: Message) -> object:
        with _as_failure():
            return handler(message)

    async def handle(message: Message) -> object:
        result = await asyncio.get_running_loop().run_in_executor(
            executor, copy_context().run, call, message)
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
    """asyncio stops its loop for the first two, and cannot put the third into a future."""
    try:
        yield
    except (SystemExit, KeyboardInterrupt, StopIteration) as error:
        raise HandlerInterrupted(repr(error)) from error
