"""The background event loop that all blocking clients share."""

import asyncio
import atexit
import logging
import os
import sys
import threading
from asyncio import _get_running_loop
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any, Final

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
from magnetar.handlers.sigterm import SIGNAL_CHECK_S

MAX_POSTED: Final = 10_000

_log = logging.getLogger(__name__)


class LoopThread:
    """The thread that runs the SDK's event loop. The first client starts it."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: Any = None
        self._begin()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._begin)

    def _begin(self) -> None:
        """Reset the state. This also runs in a forked child, where the loop's thread is gone."""
        if self._loop is not None:
            after_fork.keep(self._loop, self._thread)
        self._lock = threading.Lock()
        self._posted: deque[tuple[Callable[[Any], object], object]] = deque()
        self._is_woken = False
        self._loop = self._thread = None
        self.process = os.getpid()

    def loop(self) -> asyncio.AbstractEventLoop:
        """Return the event loop, starting its thread if necessary."""
        with self._lock:
            if self._loop is None:
                self._loop = _new_loop()
                self._thread = thread(partial(_serve, self._loop), "magnetar")
                self._thread.start()
                atexit.register(self._end)
            return self._loop

    def _end(self) -> None:
        """Cancel all tasks at program exit, as `asyncio.run` does.

        The cancelled tasks get LAST_CHANCE_S seconds to finish, so that clients that were not
        closed can send their pending data.
        """
        if self._loop is None:
            return
        self._wake()
        if under_gevent():
            wait_in_greenlet(self._loop, _cancel_all())
            return
        with suppress(TimeoutError):
            asyncio.run_coroutine_threadsafe(_cancel_all(), self._loop).result(LAST_CHANCE_S + 1.0)

    @property
    def is_current(self) -> bool:
        """Whether the caller runs in the SDK's thread."""
        return self._loop is not None and _get_running_loop() is self._loop

    def post(self, action: Callable[[Any], object], argument: object) -> bool:
        """Call a function in the event loop without waiting, before all work submitted later.

        Returns False, and does nothing, if the caller must use `run` instead.
        """
        if len(self._posted) >= MAX_POSTED or sys.is_finalizing() or self.is_current:
            return False
        self._posted.append((action, argument))
        if not self._is_woken:
            try:
                self._is_woken = True
                self._wake()
            except BaseException:  # after Ctrl-C, the next call must wake the loop
                self._is_woken = False
                raise
        return True

    def _wake(self) -> None:
        # An empty context, so that one caller's variables do not apply to the work of others.
        self.loop().call_soon_threadsafe(self._run_posted, context=Context())

    def _run_posted(self) -> None:
        self._is_woken = False
        for _ in range(len(self._posted)):
            action, argument = self._posted.popleft()
            try:
                action(argument)
            except Exception:
                _log.exception("a call in the SDK's thread failed")

    def run[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """Run a coroutine in the event loop, and wait for its result.

        If the wait is interrupted, for example by Ctrl-C, the coroutine is cancelled.
        """
        if self.is_current:
            work.close()
            raise InvalidArgument(
                "a callback must not call a blocking method: callbacks run in the SDK's own"
                " thread, so the call would deadlock"
            )
        if sys.is_finalizing():
            work.close()
            raise AlreadyClosed("the SDK's thread has stopped, because the program is exiting")
        if self._posted:
            self._wake()  # the thread that set `_is_woken` may not have woken the loop yet
        if under_gevent():
            return wait_in_greenlet(self.loop(), work)
        future = asyncio.run_coroutine_threadsafe(work, self.loop())
        try:
            while not future.done():
                with suppress(TimeoutError):
                    future.exception(SIGNAL_CHECK_S)
            return future.result()
        except BaseException:
            future.cancel()
            raise


def _serve(loop: asyncio.AbstractEventLoop) -> None:
    """Run the event loop forever.

    If a callback calls `sys.exit()`, the loop keeps running, because other blocking clients still
    need it.
    """
    while True:
        try:
            loop.run_forever()
        except SystemExit, KeyboardInterrupt:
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
        if under_gevent():  # only greenlets can wait for gevent's selectors
            raise NotSupported(
                "uvloop is required when gevent has patched the standard library; pip install"
                " uvloop"
            ) from None
        return asyncio.new_event_loop()
    return uvloop.new_event_loop()


THREAD = LoopThread()
"""The background thread that all blocking clients share."""


class Blocking:
    """The base class of the blocking SDK's objects.

    Any thread may use these objects, but only in the process that created them.
    """

    __slots__ = ("_process",)

    def __init__(self) -> None:
        self._process = THREAD.process

    @property
    def _created_before_fork(self) -> bool:
        """Whether this object was created before the process forked."""
        return self._process != THREAD.process

    def _run_close(self, closing: Coroutine[Any, Any, None]) -> None:
        """Run a `close` coroutine, unless this is a forked child or the interpreter is exiting."""
        if self._created_before_fork or sys.is_finalizing():
            closing.close()
        else:
            THREAD.run(closing)

    def _run[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """Run a coroutine in the SDK's thread and wait. Raises WrongEventLoop in a forked child."""
        if self._created_before_fork:
            work.close()
            raise WrongEventLoop(made_before_fork(self._process))
        return THREAD.run(work)
