"""Lets a handler process several messages at a time, but only one message per key."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from magnetar.message import Message

KeyOf = Callable[[Message], str | None]


class KeyQueues:
    """Keeps one queue of messages per key, so that each key's messages are handled one at a
    time.
    """

    __slots__ = ("_key_of", "_queues", "_ready", "count")

    def __init__(self, key_of: KeyOf) -> None:
        self._key_of = key_of
        self._ready: deque[Message] = deque()
        self._queues: dict[str, deque[Message]] = {}
        self.count = 0
        """The number of queued messages, not counting those that are being handled."""

    def add(self, message: Message) -> None:
        """Append a message."""
        self.count += 1
        key = self._key_of(message)
        if key is None:
            self._ready.append(message)
        elif (queue := self._queues.get(key)) is not None:
            queue.append(message)
        else:
            self._queues[key] = deque()
            self._ready.append(message)

    def next(self) -> Message | None:
        """Remove and return the next message that may be handled now, or None if there is none.

        Report the message's outcome afterwards by calling `handled` or `failed`.
        """
        if not self._ready:
            return None
        self.count -= 1
        return self._ready.popleft()

    def handled(self, message: Message) -> None:
        """Record that a message was handled, so that the next message with the same key may
        start.
        """
        key = self._key_of(message)
        if key is None or (queue := self._queues.get(key)) is None:
            return
        if queue:
            self._ready.append(queue.popleft())
        else:
            del self._queues[key]

    def failed(self, message: Message) -> list[Message]:
        """Record that a message failed. Remove and return the queued messages with the same key.

        The caller gives those messages back to the broker, so that they cannot overtake the failed
        one.
        """
        key = self._key_of(message)
        queue = self._queues.pop(key, None) if key is not None else None
        waiting = list(queue or ())
        self.count -= len(waiting)
        return waiting

    def drain(self) -> list[Message]:
        """Remove and return all messages that are still waiting for a handler."""
        left = [*self._ready, *(message for queue in self._queues.values() for message in queue)]
        self._ready.clear()
        self._queues.clear()
        self.count = 0
        return left
