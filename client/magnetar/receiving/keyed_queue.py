"""A receive queue that indexes its messages by key."""

from collections import deque
from collections.abc import Callable
from typing import override

from magnetar.entry import EntryView
from magnetar.errors import InvalidFrame
from magnetar.message import Message, ReceivedEntry
from magnetar.receiving.receive_queue import Position, ReceiveQueue
from magnetar.schema import Schema


def key_of(view: EntryView, index: int) -> str | None:
    """Return a message's key, or None if it has none or the key is damaged.

    The damage is reported later, when the application reads the message.
    """
    try:
        return view.key(index)
    except InvalidFrame:
        return None


class KeyedQueue(ReceiveQueue):
    """A ReceiveQueue that can remove the queued messages of one key."""

    def __init__(
        self,
        topic_name: str,
        partition: int,
        *,
        fixed_window: int | None = None,
        schema: Schema | None = None,
    ) -> None:
        super().__init__(topic_name, partition, fixed_window=fixed_window, schema=schema)
        self._of_key: dict[str, deque[tuple[ReceivedEntry, int]]] = {}

    def withdraw_after(self, message: Message) -> dict[Position, int]:
        """Remove the queued messages that follow this message and have the same key.

        Returns the removed messages as a bitmap of batch indexes for each entry position.
        """
        key = key_of(message.entry.view, message.index)
        place = (*message.entry.position, message.index)
        waiting = self._of_key.pop(key, None) if key is not None else None
        if key is None or waiting is None:
            return {}
        later: dict[ReceivedEntry, int] = {}
        kept: deque[tuple[ReceivedEntry, int]] = deque()
        for entry, index in waiting:
            if (*entry.position, index) > place:
                later[entry] = later.get(entry, 0) | 1 << index
            else:
                kept.append((entry, index))
        if kept:
            self._of_key[key] = kept
        return self._withdraw_each(later)

    def withdraw_key(self, key: str) -> dict[Position, int]:
        """Remove and return all queued messages that have this key."""
        wanted: dict[ReceivedEntry, int] = {}
        for entry, index in self._of_key.pop(key, ()):
            wanted[entry] = wanted.get(entry, 0) | 1 << index
        return self._withdraw_each(wanted)

    def _withdraw_each(self, wanted: dict[ReceivedEntry, int]) -> dict[Position, int]:
        found: dict[Position, int] = {}
        for entry, bits in wanted.items():
            withdrawn = self.withdraw(entry, bits)
            found[entry.position] = found.get(entry.position, 0) | withdrawn
        return found

    @override
    def pop(self) -> Message | None:
        message = super().pop()
        if message is not None:
            self._forget(message)
        return message

    @override
    def pop_many(
        self, max_messages: int, max_bytes: int | None = None, *, at_least_one: bool = True
    ) -> list[Message]:
        messages = super().pop_many(max_messages, max_bytes, at_least_one=at_least_one)
        for message in messages:
            self._forget(message)
        return messages

    @override
    def _append(self, entry: ReceivedEntry) -> None:
        super()._append(entry)
        self._list(entry)

    def _list(self, entry: ReceivedEntry) -> None:
        for index in entry.indexes[entry.next_index :]:
            if (key := key_of(entry.view, index)) is not None:
                self._of_key.setdefault(key, deque()).append((entry, index))

    def _forget(self, message: Message) -> None:
        """Remove a message from the per-key index after it has left the queue.

        Call this in queue order, because it always removes the key's oldest message.
        """
        key = key_of(message.entry.view, message.index)
        if key is not None:
            waiting = self._of_key[key]
            waiting.popleft()
            if not waiting:
                del self._of_key[key]

    @override
    def _drop(self, unwanted: Callable[[ReceivedEntry], bool]) -> None:
        super()._drop(unwanted)
        self._of_key.clear()
        for entry in self._entries:
            self._list(entry)
