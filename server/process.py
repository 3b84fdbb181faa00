"""Runs a server process: starts the server, announces readiness, waits for a signal, and stops the
server.
"""

import asyncio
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
from magnetar.runtime.allocator import keep_freed_memory
from server.garbage_collection import GarbageCollector
from serverlib.loop_turns import PROCESS_TURNS
from serverlib.runtime.cycles import breaking_cycles

SWITCH_INTERVAL_S: Final = 0.0002
"""The longest time that a thread may hold the GIL while another thread waits.

After each fsync, the bookie's log thread needs the GIL to report completion. With Python's default
interval, a busy event loop would add 5 ms of latency to every write.
"""

EXIT_FATAL: Final = 70
CLEAN_UP_S: Final = 1.5
"""The time that a cancelled startup may take to clean up before the process exits."""
FEW_FILES: Final = 16_384
"""The open-file limit below which a warning is logged."""
_LOWER_FILE_LIMITS: Final = (61_440, 24_576, 10_240)
"""The lower open-file limits to try if the soft limit cannot be raised to the hard limit.

macOS reports an unlimited hard limit, but refuses values above its kernel's maximum.
"""

_log = logging.getLogger(__name__)

Part = Callable[[], AbstractAsyncContextManager[str]]
"""A factory for a server's context manager.

Entering the context starts the server and returns a message that announces readiness. Leaving the
context stops the server.
"""


class _Lifecycle:
    """Runs a server until a signal arrives. A signal can also interrupt the server's startup."""

    def __init__(self, part: Part) -> None:
        self._part = part
        self._serving = False
        self._stopped = asyncio.Event()
        self._end: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        self._running = self._loop.create_task(self._run(), name="serving")

    async def serve(self) -> None:
        """Serve until SIGTERM or SIGINT. Errors of the startup propagate."""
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
            stack.enter_context(breaking_cycles())
            announcement = await self._started(stack)
            self._serving = True
            collecting = asyncio.create_task(GarbageCollector().run(), name="collecting garbage")
            stack.callback(collecting.cancel)
            stack.enter_context(PROCESS_TURNS.measuring())
            print(announcement, file=sys.stderr, flush=True)
            await self._stopped.wait()

    async def _started(self, stack: AsyncExitStack) -> str:
        try:
            return await stack.enter_async_context(self._part())
        except OSError as error:
            # Report a taken port or an inaccessible folder as a message, not as a traceback.
            raise InvalidArgument(f"cannot start: {error}") from error


async def _serve(part: Part) -> None:
    await _Lifecycle(part).serve()


def raise_file_limit() -> None:
    """Raise the open-file limit as far as allowed, and log a warning if it stays low.

    Each client needs a file descriptor, so the usual soft limit of 1,024 is soon reached.
    """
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
    keep_freed_memory()
    uvloop.run(_serve(part))


def end_process(reason: BaseException) -> None:
    """Exit the process at once, without cleanup.

    This is for errors after which it is unsafe to continue, such as a failed fsync.
    """
    print(f"magnetar: fatal: {reason}", file=sys.stderr, flush=True)
    os._exit(EXIT_FATAL)
