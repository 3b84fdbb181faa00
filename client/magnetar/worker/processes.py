"""Runs several worker processes, each a copy of the current command."""

import asyncio
import logging
import os
import signal
import socket
import sys
import threading
from asyncio.subprocess import Process
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from magnetar.handlers.sigterm import sigterm_event
from magnetar.runtime.clock import Clock
from magnetar.worker.reports import Reporter

PLACE_VARIABLE: Final = "_MAGNETAR_WORKER_PLACE"
RESTART_DELAY_S: Final = 1.0
STOPPED_STATUS: Final = 128 + signal.SIGTERM
"""The exit status of a supervised process that a signal has stopped gracefully."""
EXIT_TIMEOUT_S: Final = 5.0

_log = logging.getLogger(__name__)


class Place(NamedTuple):
    """The number of a supervised process, and the socket on which it is asked for reports."""

    number: int
    supervisor: socket.socket


def own_place() -> Place | None:
    """If `supervise` started this process, return its place, and stop when the parent ends."""
    place = os.environ.pop(PLACE_VARIABLE, None)
    if place is None:
        return None
    index, descriptor = map(int, place.split())
    os.set_inheritable(descriptor, False)
    # A handler, or a program that it starts, must not read the parent's pipe.
    parent = os.dup(0)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    threading.Thread(target=_stop_after, args=[parent], daemon=True).start()
    return Place(index, socket.socket(fileno=descriptor))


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


async def supervise(reporters: Sequence[Reporter], clock: Clock) -> int:
    """Run a process for each reporter, until a signal or until all have ended. Return the status.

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
            *(_keep(index, one, stop, running, clock) for index, one in enumerate(reporters))
        )
    return max(statuses)


async def _keep(
    index: int, reporter: Reporter, stop: asyncio.Event, running: set[Process], clock: Clock
) -> int:
    while not stop.is_set():
        try:
            status = await _run(index, reporter, stop, running)
        except OSError as error:
            _log.error("cannot start worker process %d: %s", index, error)
            status = 1
        await reporter.detach()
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


async def _run(index: int, reporter: Reporter, stop: asyncio.Event, running: set[Process]) -> int:
    ours, theirs = socket.socketpair()
    with theirs:
        await reporter.attach(ours)
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            *sys.orig_argv[1:],
            stdin=asyncio.subprocess.PIPE,
            env={**os.environ, PLACE_VARIABLE: f"{index} {theirs.fileno()}"},
            pass_fds=[theirs.fileno()],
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
