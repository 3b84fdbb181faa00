"""Runs several worker processes, each a copy of the current command."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
import threading
from asyncio.subprocess import Process
from contextlib import suppress
from typing import Final

from magnetar.handlers.sigterm import sigterm_event
from magnetar.runtime.clock import Clock

INDEX_VARIABLE: Final = "_MAGNETAR_WORKER_INDEX"
RESTART_DELAY_S: Final = 1.0
STOPPED_STATUS: Final = 128 + signal.SIGTERM
"""The exit status of a supervised process that a signal has stopped gracefully."""
EXIT_TIMEOUT_S: Final = 5.0

_log = logging.getLogger(__name__)


def own_index() -> int | None:
    """If `supervise` started this process, return its number, and stop when the parent ends."""
    index = os.environ.pop(INDEX_VARIABLE, None)
    if index is None:
        return None
    # A handler, or a program that it starts, must not read the parent's pipe.
    parent = os.dup(0)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    threading.Thread(target=_stop_after, args=[parent], daemon=True).start()
    return int(index)


def _stop_after(pipe: int) -> None:
    os.read(pipe, 1)
    os.kill(os.getpid(), signal.SIGTERM)


def exit_despite_handlers() -> None:
    """End the process soon, even if Python is still waiting for the thread of a handler."""

    def end() -> None:
        if any(one.name.startswith("magnetar handler") for one in threading.enumerate()):
            _log.error("exiting while a handler is still running; its message is redelivered")
            with suppress(OSError, ValueError):
                sys.stdout.flush()
            os._exit(1)

    timer = threading.Timer(EXIT_TIMEOUT_S, end)
    timer.daemon = True
    timer.start()


async def supervise(count: int, clock: Clock) -> int:
    """Run the processes until SIGTERM or SIGINT, or until all have ended. Return the exit status.

    A process that a signal ends is restarted. One that exits with an error stops the others,
    because a restart would only repeat the error. A second SIGINT kills all.
    """
    running: set[Process] = set()

    def interrupt() -> None:
        if stop.is_set():
            for process in running:
                with suppress(ProcessLookupError):
                    process.kill()
        stop.set()

    with sigterm_event(loop := asyncio.get_running_loop()) as stop:
        signal.signal(signal.SIGINT, lambda *_: loop.call_soon_threadsafe(interrupt))
        statuses = await asyncio.gather(
            *(_keep(index, stop, running, clock) for index in range(count))
        )
    return max(statuses)


async def _keep(index: int, stop: asyncio.Event, running: set[Process], clock: Clock) -> int:
    while not stop.is_set():
        try:
            status = await _run(index, stop, running)
        except OSError as error:
            _log.error("cannot start worker process %d: %s", index, error)
            status = 1
        if stop.is_set():
            return 0 if status in (0, STOPPED_STATUS, -signal.SIGTERM) else 1
        if status > 0 and status != STOPPED_STATUS:
            stop.set()
            return status
        if status == 0:
            return 0
        _log.warning("worker process %d has ended with status %d; restarting it", index, status)
        await clock.sleep(RESTART_DELAY_S)
    return 0


async def _run(index: int, stop: asyncio.Event, running: set[Process]) -> int:
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *sys.orig_argv[1:],
        stdin=asyncio.subprocess.PIPE,
        env={**os.environ, INDEX_VARIABLE: str(index)},
        start_new_session=True,  # Ctrl-C reaches only the parent, which then stops all
    )
    running.add(process)
    ending, stopping = asyncio.ensure_future(process.wait()), asyncio.ensure_future(stop.wait())
    ending.add_done_callback(lambda _: running.remove(process))
    await asyncio.wait([ending, stopping], return_when=asyncio.FIRST_COMPLETED)
    stopping.cancel()
    with suppress(ProcessLookupError):
        process.terminate()
    return await ending
