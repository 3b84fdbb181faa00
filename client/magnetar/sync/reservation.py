"""Reserves queue space, so that `send_async` can return before its message is queued."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from magnetar.sync.loop_thread import THREAD


class Reservation:
    """The bytes that are known to fit into one producer's queue. Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # a signal handler may send too
        self._free_bytes = 0
        self._running_calls = self._started_calls = 0
        self.posted_bytes = 0
        """The total size of all messages that were posted."""

    def post(self, size_bytes: int, action: Callable[[Any], object], argument: object) -> bool:
        """Post a call that queues a message of this size, if it fits. Return whether it does."""
        with self._lock:
            if size_bytes > self._free_bytes or not THREAD.post(action, argument):
                return False
            self._free_bytes -= size_bytes
            self.posted_bytes += size_bytes
            return True

    @contextmanager
    def released(self) -> Iterator[Callable[[int], None]]:
        """Give up the reservation for a call that uses the queue directly.

        Yields a function that reserves the given bytes, unless another such call has overlapped.
        """
        with self._lock:
            alone = not self._running_calls
            self._free_bytes = 0
            self._running_calls += 1
            self._started_calls = number = self._started_calls + 1

        def reserve(size_bytes: int) -> None:
            with self._lock:
                if alone and number == self._started_calls:
                    self._free_bytes = size_bytes

        try:
            yield reserve
        finally:
            with self._lock:
                self._running_calls -= 1
