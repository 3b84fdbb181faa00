"""Tracks the schedule records that are being written, and the lowest mark that they affect."""

from __future__ import annotations

from collections import deque
from typing import Generic, TypeVar

from magnetar.entry import ScheduleMark

Item = TypeVar("Item")


class InFlight(Generic[Item]):
    """A FIFO queue of records that gives their lowest mark in constant time.

    Firing must stop before that mark. The outcome of a write in flight is unknown, and recovery
    treats everything up to the log's last mark as fired.
    """

    def __init__(self) -> None:
        self._items: deque[tuple[int, Item]] = deque()
        self._lowest: deque[tuple[int, ScheduleMark]] = deque()
        """Candidates for the lowest mark, in increasing order, each with its item's number."""
        self._pushed = 0

    def __len__(self) -> int:
        return len(self._items)

    @property
    def barrier(self) -> ScheduleMark | None:
        """The lowest mark that a record in flight affects, if any."""
        return self._lowest[0][1] if self._lowest else None

    def push(self, item: Item, mark: ScheduleMark) -> None:
        """Add a record. `mark` is the lowest mark that it affects."""
        self._items.append((self._pushed, item))
        while self._lowest and self._lowest[-1][1] >= mark:
            self._lowest.pop()
        self._lowest.append((self._pushed, mark))
        self._pushed += 1

    def pop(self) -> Item:
        """Remove and return the oldest record."""
        number, item = self._items.popleft()
        if self._lowest and self._lowest[0][0] == number:
            self._lowest.popleft()
        return item
