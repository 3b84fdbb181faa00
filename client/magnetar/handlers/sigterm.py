"""Turns SIGTERM into a graceful stop while `Client.run` runs."""

import asyncio
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

SIGNAL_CHECK_S: Final = 0.5
"""The longest sleep of the main thread while a signal may stop it.

Python runs a signal's handler only when that thread is awake. A signal does not wake it if it
arrives just before the sleep, or at another thread.
"""

_waiting: dict[asyncio.Event, asyncio.AbstractEventLoop] = {}
"""The events to set on SIGTERM, each with its event loop.

This table is global because a process has only one SIGTERM handler for all its clients.
"""


@contextmanager
def sigterm_event(loop: asyncio.AbstractEventLoop) -> Iterator[asyncio.Event]:
    """Yield an event that is set when the process receives SIGTERM.

    The event is never set if the caller is not in the main thread, or if the program handles or
    ignores SIGTERM itself.
    """
    event = asyncio.Event()
    if not _install():
        yield event
        return
    _waiting[event] = loop
    if asyncio._get_running_loop() is loop:
        _keep_waking(loop, event)
    try:
        yield event
    finally:
        _waiting.pop(event, None)
        if not _waiting:
            _uninstall()


def _keep_waking(loop: asyncio.AbstractEventLoop, event: asyncio.Event) -> None:
    if event in _waiting:
        loop.call_later(SIGNAL_CHECK_S, _keep_waking, loop, event)


def _handle(_number: int, _frame: object) -> None:
    for event, loop in list(_waiting.items()):
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(event.set)


def _install() -> bool:
    if signal.getsignal(signal.SIGTERM) not in (signal.SIG_DFL, _handle):
        return False
    try:
        signal.signal(signal.SIGTERM, _handle)
    except ValueError:  # not the main thread
        return False
    return True


def _uninstall() -> None:
    """Restore the default action for SIGTERM.

    This also runs in a forked child process, so that SIGTERM can terminate the child.
    """
    _waiting.clear()
    if signal.getsignal(signal.SIGTERM) is _handle:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_uninstall)
