"""Lets a handler process several messages at a time, but only one message per key."""

from collections import deque
from collections.abc import Callable
from typing import override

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


class PartitionQueues(KeyQueues):
    """Also keeps the later messages of a partition behind one that has failed."""

    __slots__ = ("_retries",)

    def __init__(self, key_of: KeyOf) -> None:
        super().__init__(key_of)
        self._retries: dict[str, list[Message]] = {}
        """For each partition, a message that has failed before, and those that wait for it."""

    @override
    def add(self, message: Message) -> None:
        if (retry := self._retries.get(message.topic_name)) is not None:
            retry.append(message)
            self.count += 1
            return
        if message.redelivery_count:
            self._retries[message.topic_name] = [message]
        super().add(message)

    @override
    def handled(self, message: Message) -> None:
        super().handled(message)
        retry = self._retries.get(message.topic_name)
        if retry is not None and _place_of(retry[0]) == _place_of(message):
            del self._retries[message.topic_name]
            self.count -= len(retry) - 1
            for waiting in retry[1:]:
                self.add(waiting)

    @override
    def failed(self, message: Message) -> list[Message]:
        """Remove and return the queued messages with the same key, or later in the partition."""

        def is_later(one: Message) -> bool:
            return one.topic_name == message.topic_name and _place_of(one) > _place_of(message)

        removed = super().failed(message)
        later = [one for queue in self._queues.values() for one in _take(queue, is_later)]
        for ready in _take(self._ready, is_later):
            super().handled(ready)
            later.append(ready)
        self.count -= len(later)
        removed += later
        gone = {(one.topic_name, _place_of(one)) for one in (message, *removed)}
        for topic, retry in list(self._retries.items()):
            if is_gone := (topic, _place_of(retry[0])) in gone:
                del self._retries[topic]
            if is_gone or any(topic == name for name, _ in gone):
                self.count -= len(retry) - 1
                removed += retry[1:]
                del retry[1:]
        return removed

    @override
    def drain(self) -> list[Message]:
        waiting = [message for retry in self._retries.values() for message in retry[1:]]
        self._retries.clear()
        return super().drain() + waiting


def _place_of(message: Message) -> tuple[int, int, int]:
    return *message.entry.position, message.index


def _take(queue: deque[Message], is_wanted: Callable[[Message], bool]) -> list[Message]:
    """Remove and return the wanted messages."""
    taken: list[Message] = []
    for _ in range(len(queue)):
        message = queue.popleft()
        (taken if is_wanted(message) else queue).append(message)
    return taken
