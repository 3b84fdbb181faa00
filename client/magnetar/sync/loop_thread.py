"""The one background loop, and how other threads wait for what runs in it."""

from __future__ import annotations

import asyncio
import atexit
import logging
import os
import sys
import threading
from asyncio import _get_running_loop
from collections.abc import Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from magnetar.concurrency import after_fork
from magnetar.concurrency.real_threads import thread, under_gevent, wait_in_greenlet
from magnetar.concurrency.together import LAST_CHANCE_S
from magnetar.errors import (
    AlreadyClosed,
    InvalidArgument,
    NotSupported,
    WrongEventLoop,
    made_before_fork,
)

Result = TypeVar("Result")

_log = logging.getLogger(__name__)


class LoopThread:
    """The one background loop, started by the first client."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: Any = None
        self._begin()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._begin)

    def _begin(self) -> None:
        """Also in a child, where only the thread that forked lives on."""
        if self._loop is not None:
            after_fork.keep(self._loop, self._thread)
        self._lock = threading.Lock()
        self._loop = self._thread = None
        self.process = os.getpid()

    def loop(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._loop is None:
                self._loop = _new_loop()
                self._thread = thread(partial(_serve, self._loop), "magnetar")
                self._thread.start()
                atexit.register(self._end)
            return self._loop

    def _end(self) -> None:
        """The program ends, perhaps without having closed its clients: what serves them is
        cancelled as at the end of `asyncio.run`, and has the same last chance."""
        if self._loop is None:
            return
        if under_gevent():
            wait_in_greenlet(self._loop, _cancel_all())
            return
        with suppress(TimeoutError):
            asyncio.run_coroutine_threadsafe(_cancel_all(), self._loop).result(LAST_CHANCE_S + 1.0)

    def run(self, work: Coroutine[Any, Any, Result]) -> Result:
        """Run in the loop and wait; an interrupt of the caller cancels the work."""
        if self._loop is not None and _get_running_loop() is self._loop:
            work.close()
            raise InvalidArgument("a callback may not block the thread that runs it")
        if sys.is_finalizing():
            work.close()
            raise AlreadyClosed("the program has ended, and the SDK's thread with it")
        if under_gevent():
            return wait_in_greenlet(self.loop(), work)
        future = asyncio.run_coroutine_threadsafe(work, self.loop())
        try:
            return future.result()
        except BaseException:
            future.cancel()
            raise


def _serve(loop: asyncio.AbstractEventLoop) -> None:
    """Run the loop also after a callback's `sys.exit()`, since all clients depend on it."""
    while True:
        try:
            loop.run_forever()
        except (SystemExit, KeyboardInterrupt):
            _log.exception("a callback cannot end the program from the SDK's thread")
        else:
            return


async def _cancel_all() -> None:
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    if tasks:
        await asyncio.wait(tasks, timeout=LAST_CHANCE_S)


def _new_loop() -> asyncio.AbstractEventLoop:
    try:
        import uvloop
    except ImportError:
        if under_gevent():  # whose selectors only greenlets can wait for
            raise NotSupported(
                "where gevent has replaced the system's calls, uvloop is needed too: pip install"
                " uvloop"
            ) from None
        return asyncio.new_event_loop()
    return uvloop.new_event_loop()


THREAD = LoopThread()


class Blocking:
    """What any thread of one process may use."""

    __slots__ = ("_process",)

    def __init__(self) -> None:
        self._process = THREAD.process

    @property
    def _created_before_fork(self) -> bool:
        """Whether this object was created before the process forked."""
        return self._process != THREAD.process

    def _run_close(self, closing: Coroutine[Any, Any, None]) -> None:
        """As `_run`; nothing is left to close in a forked child, or when the program has ended."""
        if self._created_before_fork or sys.is_finalizing():
            closing.close()
        else:
            THREAD.run(closing)

    def _run(self, work: Coroutine[Any, Any, Result]) -> Result:
        """See LoopThread; raises WrongEventLoop in a forked child."""
        if self._created_before_fork:
            work.close()
            raise WrongEventLoop(made_before_fork(self._process))
        return THREAD.run(work)
