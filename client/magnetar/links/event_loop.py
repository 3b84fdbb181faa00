"""Checks that a client is used only in one event loop."""

import asyncio
import os
from asyncio import _get_running_loop
from threading import local

from magnetar.errors import (
    WrongEventLoop,
    made_before_fork,
)


class _ThreadState(local):
    """The event loop last seen running in this thread."""

    loop: asyncio.AbstractEventLoop | None = None


_thread_state = _ThreadState()


def _forget_loops() -> None:
    global _thread_state
    _thread_state = _ThreadState()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_loops)


class EventLoopGuard:
    """The event loop and the process in which a client was first used."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._process = os.getpid()

    @property
    def used(self) -> bool:
        """Whether the client has been used. The first use binds it to an event loop."""
        return self._loop is not None

    @property
    def is_gone(self) -> bool:
        """Whether the event loop is closed, or was inherited from a parent process by a fork."""
        return self._loop is not None and (self._loop.is_closed() or self._process != os.getpid())

    def enter(self) -> None:
        """Raise WrongEventLoop unless the caller runs in the event loop that first used the client.

        The check must be fast, because `send` runs it for every message. Asking asyncio for the
        running loop costs a system call, so the loop last seen in this thread is remembered. A
        thread runs only one loop at a time. If the remembered loop is still running, it is
        therefore the caller's loop.
        """
        known = self._loop
        if known is not None and _thread_state.loop is known and known.is_running():
            return
        loop = _get_running_loop()
        if self._loop is None:
            self._loop, self._process = loop, os.getpid()
        elif loop is not self._loop:
            raise WrongEventLoop(
                made_before_fork(self._process)
                if self._process != os.getpid()
                else "the client belongs to another event loop, where it was first used; create"
                " one client per event loop, or share a magnetar.sync client between threads"
            )
        _thread_state.loop = loop
