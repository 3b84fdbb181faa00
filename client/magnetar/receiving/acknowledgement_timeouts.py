"""Finds the messages whose acknowledgement timeout has expired. This module does no I/O.

This is a timing wheel. A message goes into the current slot when the application receives it, and
each slot is checked once, when it is due. An acknowledgement, positive or negative, only clears the
message's bit in a bitmap, so nothing has to be removed from a slot.
"""

from collections import deque

from magnetar.message import ReceivedEntry
from magnetar.receiving.receive_queue import Position

SLOTS = 16
"""The number of timing-wheel slots per timeout period. A timeout is at most one slot late."""


class Timed:
    """A delivered entry, and a bitmap of its messages whose acknowledgement timeout is running.

    The field `entry` is set to None once the bitmap is empty, so that the entry's bytes can be
    freed early.
    """

    __slots__ = ("entry", "unsettled")

    def __init__(self, entry: ReceivedEntry) -> None:
        self.entry: ReceivedEntry | None = entry
        self.unsettled = 0


class AcknowledgementTimeouts:
    """Tracks the acknowledgement deadlines of messages. Times are seconds on a monotonic clock."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._slot_s = timeout_s / SLOTS
        self._slots: deque[tuple[float, dict[Timed, int]]] = deque()
        self._of_position: dict[Position, list[Timed]] = {}

    def __len__(self) -> int:
        """Return the number of entries that have messages with a running timeout."""
        return len(self._of_position)

    def handed_out(self, entry: ReceivedEntry, bits: int, now_s: float) -> None:
        """Start the timeout of messages that were handed to the user."""
        if not self._slots or self._slots[-1][0] < now_s + self._timeout_s:
            self._slots.append((now_s + self._timeout_s + self._slot_s, {}))
        slot = self._slots[-1][1]
        known = self._of_position.setdefault(entry.position, [])
        for timed in known:
            if timed.entry is entry:
                break
        else:
            timed = Timed(entry)
            known.append(timed)
        timed.unsettled |= bits
        slot[timed] = slot.get(timed, 0) | bits

    def settled(self, position: Position, bits: int | None) -> None:
        """Stop the timeout of messages that were acknowledged or negatively acknowledged.

        `bits` is a bitmap of batch indexes, or None for the whole entry.
        """
        for timed in list(self._of_position.get(position, ())):
            self._settle(position, timed, timed.unsettled if bits is None else bits)

    def settled_up_to(self, position: Position, index: int) -> None:
        """Stop the timeouts of all messages up to and including the given one.

        The message is at batch index `index` of the entry at `position`. An `index` of -1 includes
        the whole entry.
        """
        for known in [known for known in self._of_position if known <= position]:
            whole = known < position or index < 0
            self.settled(known, None if whole else (2 << index) - 1)

    def _settle(self, position: Position, timed: Timed, bits: int) -> None:
        timed.unsettled &= ~bits
        if not timed.unsettled and timed.entry is not None:
            timed.entry = None
            known = self._of_position[position]
            known.remove(timed)
            if not known:
                del self._of_position[position]

    @property
    def next_due_s(self) -> float | None:
        """The time at which to call `overdue` next, or None if there is nothing to check."""
        return self._slots[0][0] if self._slots else None

    def overdue(self, now_s: float) -> list[tuple[ReceivedEntry, int]]:
        """Remove and return the messages whose timeout has expired, as (entry, bitmap) pairs."""
        found: list[tuple[ReceivedEntry, int]] = []
        while self._slots and self._slots[0][0] <= now_s:
            for timed, bits in self._slots.popleft()[1].items():
                entry, late = timed.entry, bits & timed.unsettled
                if entry is not None and late:
                    self._settle(entry.position, timed, late)
                    found.append((entry, late))
        return found

    def clear(self) -> None:
        """Cancel the timeouts of all messages. This is called after a seek."""
        self._slots.clear()
        self._of_position.clear()
