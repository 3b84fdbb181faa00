"""Counts a topic's stored batches and sends their receipts, once per turn of the event loop."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence

Stored = tuple[int, int, float]
"""A stored batch: its number of messages, its size in bytes, and when its write began."""


class Confirmations:
    """Collects what one topic completes in a turn of the event loop.

    In the next turn, `count` gets all stored batches, and then the receipts are sent. A client that
    has its receipt therefore sees its batch in the statistics.
    """

    __slots__ = ("_count", "_is_scheduled", "_senders", "_stored")

    def __init__(self, count: Callable[[Sequence[Stored]], None]) -> None:
        self._count = count
        self._stored: list[Stored] = []
        self._senders: deque[Callable[[], None]] = deque()
        self._is_scheduled = False

    def stored(self, messages: int, size_bytes: int, began_s: float) -> None:
        """Add a batch that was stored in the log or the schedule."""
        self.stored_all([(messages, size_bytes, began_s)])

    def stored_all(self, batches: Sequence[Stored]) -> None:
        self._stored += batches
        if not self._is_scheduled:
            self._schedule()

    def send_soon(self, send_receipts: Callable[[], None]) -> None:
        """Call `send_receipts` after the batches stored so far are counted."""
        self._senders.append(send_receipts)
        if not self._is_scheduled:
            self._schedule()

    def count_now(self) -> None:
        """Count the stored batches without waiting for the next turn."""
        if self._stored:
            stored, self._stored = self._stored, []
            self._count(stored)

    def _schedule(self) -> None:
        self._is_scheduled = True
        asyncio.get_running_loop().call_soon(self._finish)

    def _finish(self) -> None:
        self._is_scheduled = False
        senders = self._senders
        try:
            self.count_now()
            for _ in range(len(senders)):
                if self._stored:  # a sender has published to a topic that stores at once
                    self.count_now()
                senders.popleft()()
        finally:
            if senders and not self._is_scheduled:  # one that raised must not hold up the others
                self._schedule()
