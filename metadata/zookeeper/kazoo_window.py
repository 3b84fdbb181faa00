"""Passes requests from the event loop to kazoo, and responses back.

Only a limited number of requests is given to kazoo at a time, so that a heartbeat does not wait
behind thousands of them. Further requests are queued in order. Responses are delivered on the event
loop.

Background requests have a lower priority: one background request is sent for every three normal
requests. An example is the renewal of thousands of watches after a reconnect.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

MAX_OUTSTANDING: Final = 100
CALLS_PER_BACKGROUND: Final = 3

Settle = Callable[[Any, BaseException | None], None]
"""A callback that receives a request's result or error, once, on the event loop."""


@dataclass(frozen=True, slots=True)
class _Waiting:
    begin: Callable[[], Any]
    settle: Settle
    is_wanted: Callable[[], bool]


def _always() -> bool:
    return True


class KazooWindow:
    """Limits the number of requests in flight in kazoo, and queues the rest.

    Only `to_loop` may be called from another thread.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._calls: deque[_Waiting] = deque()
        self._background: deque[_Waiting] = deque()
        self._for_loop: deque[tuple[Callable[..., None], tuple[Any, ...]]] = deque()
        self._is_loop_woken = False
        self._outstanding = 0
        self._calls_in_a_row = 0
        self._open = False

    def to_loop(self, callback: Callable[..., None], *args: Any) -> None:
        """Schedule a callback on the event loop from any thread. Does nothing if the loop is
        closed.
        """
        self._for_loop.append((callback, args))
        if not self._is_loop_woken:
            self._is_loop_woken = True
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._run_callbacks)

    def _run_callbacks(self) -> None:
        self._is_loop_woken = False
        for _ in range(len(self._for_loop)):
            callback, args = self._for_loop.popleft()
            try:
                callback(*args)
            except Exception as error:  # the other responses must still be delivered
                self._loop.call_exception_handler({"message": repr(callback), "exception": error})

    def submit(
        self,
        begin: Callable[[], Any],
        settle: Settle,
        *,
        is_wanted: Callable[[], bool] = _always,
        in_background: bool = False,
    ) -> None:
        """Queue a request.

        `begin` starts the request in kazoo and returns kazoo's async result. `settle` is called
        with the result or error. If `is_wanted` returns False just before sending, the request is
        dropped and `settle` is not called.
        """
        queue = self._background if in_background else self._calls
        queue.append(_Waiting(begin, settle, is_wanted))
        self._pump()

    def send_now(self, begin: Callable[[], Any], settle: Settle) -> None:
        """Send a request at once, bypassing the queues.

        This method is only for heartbeats, and at most one heartbeat may be in flight.
        """
        self._send(_Waiting(begin, settle, _always))

    def open(self) -> None:
        """Start sending queued requests, because the session is connected."""
        self._open = True
        self._pump()

    def pause(self) -> None:
        """Stop sending until `open` is called. Normal requests stay queued, and background requests
        are dropped.
        """
        self._open = False
        self._background.clear()

    def fail(self, make_error: Callable[[], BaseException]) -> None:
        """Fail all queued normal requests with an error from `make_error`, and drop queued
        background requests.
        """
        self._background.clear()
        waiting, self._calls = self._calls, deque()
        for one in waiting:
            one.settle(None, make_error())

    def _pump(self) -> None:
        while self._open and self._outstanding < MAX_OUTSTANDING:
            waiting = self._next()
            if waiting is None:
                return
            if waiting.is_wanted():
                self._send(waiting)

    def _next(self) -> _Waiting | None:
        turn_of_background = not self._calls or self._calls_in_a_row >= CALLS_PER_BACKGROUND
        if self._background and turn_of_background:
            self._calls_in_a_row = 0
            return self._background.popleft()
        self._calls_in_a_row += 1
        return self._calls.popleft() if self._calls else None

    def _send(self, waiting: _Waiting) -> None:
        def on_response(result: Any) -> None:
            self._outstanding -= 1
            waiting.settle(result.value, result.exception)
            self._pump()

        self._outstanding += 1
        waiting.begin().rawlink(lambda result: self.to_loop(on_response, result))
