"""The table view, which keeps the latest value of each key of a topic in memory."""

import asyncio
import logging
from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from contextlib import suppress
from typing import Any, Final, override

from magnetar.concurrency.closable import Closable
from magnetar.concurrency.waiters import Waiters
from magnetar.entry.headers import key_text
from magnetar.entry.layout import CHUNK_PROPERTY
from magnetar.errors import AlreadyClosed, EndOfTopic, InvalidPayload, MagnetarError
from magnetar.many_topics.multi_topic_reader import AnyReader
from magnetar.message import Message
from magnetar.message_id import MessageId
from magnetar.runtime.clock import yield_to_loop

RECHECK_S: Final = 1.0
"""After this time without a message, `refresh` checks whether the rest was deleted."""

_log = logging.getLogger(__name__)


class TableView[Value = Any](Closable, Mapping[str, Value]):
    """A read-only mapping from each key of a topic to its latest value.

    Create it with `Client.create_table_view`. It follows the topic in the background. A tombstone
    removes its key, and messages without a key are ignored. A key that is not UTF-8 appears in
    base64. Getting a value that does not match the schema raises `InvalidPayload`. If the view has
    stopped with an error, for example because the topic was deleted, any access raises that error.

    Example::

        async with client.create_table_view("prices") as prices:
            print(prices.get("apple"))
    """

    def __init__(self, reader: AnyReader) -> None:
        self._reader = reader
        self._values: dict[str, Any] = {}
        self._read: dict[str, tuple[int, int, int]] = {}
        self._listeners: list[Callable[[str, Value | None], object]] = []
        self._progress = Waiters()
        self._end: MagnetarError | None = None
        self._task = asyncio.get_running_loop().create_task(self._follow(), name="table view")

    @property
    def topic(self) -> str:
        """The topic's full name."""
        return self._reader.topic

    @property
    def closed(self) -> bool:
        """Whether the view is closed or has stopped with an error."""
        return self._reader.closed

    @override
    def __getitem__(self, key: str) -> Value:
        return self._checked(self._current()[key])

    @override
    def __contains__(self, key: object) -> bool:
        return key in self._current()

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self._current().copy())

    @override
    def __len__(self) -> int:
        return len(self._current())

    @override
    def items(self) -> ItemsView[str, Value]:
        """Return the current keys and values. Later messages do not change the result."""
        return self._copy().items()

    @override
    def values(self) -> ValuesView[Value]:
        """Return the current values. Later messages do not change the result."""
        return self._copy().values()

    def listen(self, listener: Callable[[str, Value | None], object]) -> None:
        """Call a function for each key that the view has now, and then for each change.

        Args:
            listener: Gets the key and its value, or None if the key was deleted. It must not block.
                Its exceptions are logged. It is not called for values that do not match the schema.
        """
        for key, value in self._current().items():
            _notify(listener, key, value)
        self._listeners.append(listener)

    async def refresh(self) -> None:
        """Wait until the view has all messages that were stored before this call.

        Raises:
            OperationTimeout: A broker did not respond in time.
            MagnetarError: The view is closed, or has stopped with this error.
        """
        wanted = await self._reader.last_message_ids()
        while not all(self._has_read(topic, last) for topic, last in wanted.items()):
            if isinstance(self._end, EndOfTopic):
                return
            if self._end is not None:
                raise self._end
            try:
                async with asyncio.timeout(RECHECK_S):
                    await self._progress.wait()
            except TimeoutError:
                wanted = await self._reader.last_message_ids()

    @override
    async def close(self) -> None:
        """Stop following the topic. The values stay readable. It is safe to call this twice."""
        await self._reader.close()
        with suppress(RuntimeError):  # the event loop is closed
            self._task.cancel()

    def _has_read(self, topic: str, last: MessageId | None) -> bool:
        if last is None:
            return True
        return self._read.get(topic, ()) >= (last.ledger_id, last.entry_id, last.batch_index)

    def _current(self) -> dict[str, Any]:
        if self._end is not None and not isinstance(self._end, AlreadyClosed | EndOfTopic):
            raise self._end
        return self._values

    def _copy(self) -> dict[str, Value]:
        return {key: self._checked(value) for key, value in self._current().copy().items()}

    def _checked(self, value: Value) -> Value:
        if isinstance(value, InvalidPayload):
            raise InvalidPayload(str(value))
        return value

    async def _follow(self) -> None:
        try:
            while True:
                for message in await self._reader.read_many():
                    self._apply(message)
                self._progress.wake()
                await yield_to_loop()
        except MagnetarError as error:
            self._end = error
        finally:
            self._end = self._end or AlreadyClosed(f"the table view of {self.topic} is closed")
            self._progress.wake()

    def _apply(self, message: Message[Value]) -> None:
        entry = message.entry
        self._read[entry.topic_name] = (entry.ledger_id, entry.entry_id, message.index)
        if (key_bytes := message.key_bytes) is None:
            return
        key = key_text(key_bytes)[0]
        if CHUNK_PROPERTY in message.properties:
            _log.warning("%s: ignored a part of a chunked value of key %r", self.topic, key)
            return
        value: Any = None
        if message.is_tombstone:
            if key not in self._values:
                return
            del self._values[key]
        else:
            try:
                value = message.value
            except InvalidPayload as error:
                value = InvalidPayload(f"the value of key {key!r} is invalid: {error}")
            self._values[key] = value
        for listener in self._listeners:
            _notify(listener, key, value)


def _notify(listener: Callable[[str, Any], object], key: str, value: object) -> None:
    if not isinstance(value, InvalidPayload):
        try:
            listener(key, value)
        except Exception:
            _log.exception("the listener of a table view failed for key %r", key)
