"""Lets other threads receive prefetched messages without a round trip to the event loop.

The consumer offers its next messages in a deque, but also keeps them in its receive queue. Before
the queue changes, other than by growing at its end, the consumer withdraws the offer: it empties
the deque, and dequeues the messages that were taken. A message that was only offered therefore
counts as prefetched, and a seek, a lost connection or a close treats it like any other.
"""

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from magnetar.message import Message

MIN_MESSAGES: Final = 4
MAX_MESSAGES: Final = 1_024

Part = tuple[list[Message], Callable[[int], object]]
"""The next messages of one topic, and a function that dequeues a number of them."""


class Offer:
    """The offered messages of one consumer. Other threads may only call `messages.popleft`."""

    def __init__(self) -> None:
        self.messages: deque[Message] = deque()
        self.max_messages = MIN_MESSAGES
        """The size of the next offer, which follows the pace of the application."""
        self.shrinks_by = 2
        """An offer that was hardly used makes the next one smaller by one part in this number."""
        self._parts: list[Part] = []

    def make(self, parts: Iterable[Part]) -> None:
        """Offer messages. The previous offer must have been withdrawn."""
        self._parts = [part for part in parts if part[0]]
        for messages, _ in self._parts:
            self.messages += messages

    def withdraw(self) -> None:
        """Take back the offered messages, and dequeue those that other threads have taken."""
        if not self._parts:
            return
        parts, self._parts = self._parts, []
        taken = sum(len(messages) for messages, _ in parts)
        with suppress(IndexError):
            while True:  # one by one, because another thread may be taking from the other end
                self.messages.pop()
                taken -= 1
        smaller = self.max_messages * (self.shrinks_by - 1) // self.shrinks_by
        self.max_messages = min(max(2 * taken, smaller, MIN_MESSAGES), MAX_MESSAGES)
        for messages, dequeue in parts:
            if taken > 0:
                dequeue(min(taken, len(messages)))
            taken -= len(messages)
