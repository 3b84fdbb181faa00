"""One event loop a process: start, say so, wait for a signal, stop in order."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import resource
import signal
import sys
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Final

import uvloop

from magnetar.errors import InvalidArgument

SWITCH_INTERVAL_S: Final = 0.0002
"""How long a thread may hold the interpreter: at Python's default of 5 ms a log thread that has
just synced waits that long behind a busy loop before it can acknowledge."""

GC_THRESHOLDS: Final = (50_000, 20, 20)
EXIT_FATAL: Final = 70
CLEAN_UP_S: Final = 1.5
"""How long a start that is cancelled may take to clean up."""
FEW_FILES: Final = 16_384
"""A lower limit of open files is worth a warning."""
_LOWER_FILE_LIMITS: Final = (61_440, 24_576, 10_240)
"""macOS starts with 256 and reports no hard limit, but may refuse more than its kernel allows."""

_log = logging.getLogger(__name__)

Part = Callable[[], AbstractAsyncContextManager[str]]
"""What to serve: entering starts it and gives the line that announces it; leaving stops it."""


class _Lifecycle:
    """Starts and serves one process, and stops it at a signal, also while it starts."""

    def __init__(self, part: Part) -> None:
        self._part = part
        self._serving = False
        self._stopped = asyncio.Event()
        self._end: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        self._running = self._loop.create_task(self._run(), name="serving")

    async def serve(self) -> None:
        """Serve until a signal; raises what made the start fail."""
        for signal_number in (signal.SIGTERM, signal.SIGINT):
            self._loop.add_signal_handler(signal_number, self._stop, signal_number)
        try:
            await self._running
        except asyncio.CancelledError:
            if not self._stopped.is_set():
                raise
        finally:
            if self._end is not None:
                self._end.cancel()

    def _stop(self, signal_number: int) -> None:
        if self._stopped.is_set():
            return
        self._stopped.set()
        name = signal.Signals(signal_number).name
        if self._serving:
            _log.info("%s: stopping", name)
            return
        _log.warning("%s: giving up the start; nothing was served yet", name)
        self._running.cancel()
        self._end = self._loop.call_later(CLEAN_UP_S, os._exit, 128 + signal_number)

    async def _run(self) -> None:
        async with AsyncExitStack() as stack:
            announcement = await self._started(stack)
            self._serving = True
            gc.collect()
            gc.freeze()
            gc.set_threshold(*GC_THRESHOLDS)
            gc.enable()
            print(announcement, file=sys.stderr, flush=True)
            await self._stopped.wait()

    async def _started(self, stack: AsyncExitStack) -> str:
        try:
            return await stack.enter_async_context(self._part())
        except OSError as error:
            # A port that is taken, a folder that is not ours: the operator's to mend, in words.
            raise InvalidArgument(f"cannot start: {error}") from error


async def _serve(part: Part) -> None:
    await _Lifecycle(part).serve()


def raise_file_limit() -> None:
    """Take all descriptors that the process may have: a client costs one, and the usual soft limit
    of 1,024 is soon reached. Says so when there are few."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        for wanted in (hard, *(one for one in _LOWER_FILE_LIMITS if soft < one < hard)):
            try:
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            except (OSError, ValueError) as error:
                refusal = error
            else:
                soft = wanted
                break
        else:
            _log.warning("the limit of open files stays at %d: %s", soft, refusal)
    if 0 <= soft < FEW_FILES:
        _log.warning(
            "this process may open %d files only, and each client needs one; raise the limit to"
            " %d or more (ulimit -Hn, LimitNOFILE)",
            soft,
            FEW_FILES,
        )


def run(part: Part) -> None:
    """Serve until SIGTERM or SIGINT."""
    raise_file_limit()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    uvloop.run(_serve(part))


def end_process(reason: BaseException) -> None:
    """End at once, without clean-up: what follows a failed sync must not run."""
    print(f"magnetar: fatal: {reason}", file=sys.stderr, flush=True)
    os._exit(EXIT_FATAL)
