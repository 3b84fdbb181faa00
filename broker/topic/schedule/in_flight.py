"""Tracks the schedule records that are being written, and the earliest message that they affect."""

from collections import deque

from magnetar.entry import ScheduleMark


class InFlight[Item]:
    """A FIFO queue of the schedule records that are being written.

    The queue tracks the earliest message that these records affect. Delivery must stop before that
    message. If delivery passed it, recovery would assume that the message had been delivered, and
    would skip it.
    """

    def __init__(self) -> None:
        self._items: deque[tuple[int, Item]] = deque()
        self._lowest: deque[tuple[int, ScheduleMark]] = deque()
        """The candidates for the lowest sort key, as (record number, sort key) pairs.

        The keys are in increasing order. When the first pair's record is removed, the next pair has
        the new minimum.
        """
        self._pushed = 0

    def __len__(self) -> int:
        return len(self._items)

    @property
    def barrier(self) -> ScheduleMark | None:
        """The lowest sort key affected by any record being written.

        Delivery must stop before this key.
        """
        return self._lowest[0][1] if self._lowest else None

    def push(self, item: Item, mark: ScheduleMark) -> None:
        """Add a record. `mark` is the sort key of the earliest message that it affects."""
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
