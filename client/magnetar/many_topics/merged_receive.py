"""Merges the messages of several single-topic consumers or readers in round-robin order.

This module buffers nothing. A message stays in its own topic's receive queue until the application
receives it, so seeks, flow permits and redelivery work as they do for one topic.

Topics with messages take turns, and each turn delivers only a few messages. A message of a quiet
topic therefore does not wait for the whole backlog of a busy topic.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Final

from magnetar.concurrency.waiters import Waiters
from magnetar.errors import EndOfTopic, MagnetarError, OperationTimeout
from magnetar.message import Message
from magnetar.receiving.consumer_link import ConsumerLink, check_bounds
from magnetar.receiving.poison_guard import PoisonGuard

TURN_MESSAGES: Final = 32
MAX_PENDING_ERRORS: Final = 100
"""Maximum number of errors kept for the next `receive`; the oldest are dropped."""

type OnError[Link: ConsumerLink] = Callable[[Link, MagnetarError], MagnetarError | None]
"""A callback that handles an error of a single-topic consumer or reader.

The callback returns the error to report to the application, or None to report nothing. If the error
has closed the consumer or reader, the callback must also call `MergedReceive.remove`.
"""


def _ignore(*_: object) -> None:
    """Do nothing."""


class MergedReceive[Link: ConsumerLink]:
    """Receives messages from a changing set of links (single-topic consumers or readers)."""

    def __init__(self, on_error: OnError[Link], enter: Callable[[], None] = lambda: None) -> None:
        self._on_error = on_error
        self._enter = enter
        """A function that raises WrongEventLoop if it is called outside the client's event loop."""
        self.poison_guard: PoisonGuard | None = None
        """The consumer's `PoisonGuard`, which isolates possible poison messages. None for a
        reader.
        """
        self.on_arrival: Callable[[Link], None] = _ignore
        self.on_taken: Callable[[], None] = _ignore
        self.has_all_links: Callable[[], bool] = lambda: True
        """A function that returns whether every partition has been opened.

        While it returns False, `receive` waits instead of raising EndOfTopic. Call `wake` after
        opening the missing partitions.
        """
        self._links: dict[Link, None] = {}
        self._ready: deque[Link] = deque()
        self._listed: set[Link] = set()
        self._at_end: set[Link] = set()
        self._left = TURN_MESSAGES
        """The number of messages that the current topic may still deliver before the next topic's
        turn.
        """
        self._pending_errors: deque[MagnetarError] = deque(maxlen=MAX_PENDING_ERRORS)
        self._receivers = Waiters()
        self.end: MagnetarError | None = None
        """The error that ended all receiving. `receive` raises it once no message is left."""

    def add(self, link: Link) -> None:
        self._links[link] = None
        link.on_ready = lambda: self._enqueue(link)
        self._enqueue(link)

    def remove(self, link: Link) -> None:
        """Stop receiving from a single-topic consumer or reader, even if it has queued messages."""
        link._offer.withdraw()
        self._links.pop(link, None)
        link.on_ready = None
        self._at_end.discard(link)
        if link in self._listed:
            self._listed.discard(link)
            if self._ready[0] is link:
                self._left = TURN_MESSAGES
            self._ready.remove(link)
        self._receivers.wake()

    def wake(self) -> None:
        """Wake the waiting `receive` calls, so that they check for messages and errors again."""
        self._receivers.wake()

    def report(self, error: MagnetarError) -> None:
        """Queue an error for the next `receive` to raise."""
        self._pending_errors.append(error)
        self._receivers.wake()

    def finish(self, error: MagnetarError) -> None:
        """End all receiving, so that `receive` raises this error once no message is left."""
        if self.end is None:
            self.end = error
        self._receivers.wake()

    async def receive(self, timeout_millis: int | None) -> Message:
        """Wait for the next message of any topic, and return it.

        Raises OperationTimeout if no message arrives in time, and EndOfTopic once all topics have
        ended. Also raises any error that a topic has reported.
        """
        found = self._take(1, None) or await self._wait(timeout_millis, 1, None)
        return found[0]

    async def receive_many(
        self, max_messages: int, timeout_millis: int | None, max_bytes: int | None
    ) -> list[Message]:
        """Wait for at least one message, and return all that are available.

        Returns an empty list if an arriving message may have crashed an earlier consumer. The
        caller must then use `PoisonGuard.receive`, which handles such messages. Raises the same
        errors as `receive`.
        """
        check_bounds(max_messages, max_bytes)
        return self._take(max_messages, max_bytes) or await self._wait(
            timeout_millis, max_messages, max_bytes
        )

    async def wait_for_message(self) -> None:
        """Wait until any topic has a prefetched message.

        Raises any error that a topic has reported, or EndOfTopic once all topics have ended.
        """
        while self._first_with_messages() is None:
            self.on_taken()
            self._raise_pending()
            await self._receivers.wait()

    @property
    def any_ready(self) -> bool:
        """Whether any topic has a prefetched message."""
        return self._first_with_messages() is not None

    @property
    def on_last_chance(self) -> bool:
        """Whether one more consumer crash would dead-letter the next message; see `PoisonGuard`."""
        first = self._first_with_messages()
        return first is not None and first.on_last_chance

    def _first_with_messages(self) -> Link | None:
        """Return the next single-topic consumer or reader that has messages, or None.

        Any consumer or reader that turns out to have no messages is removed from the round-robin
        queue. If it has an error, the error is recorded.
        """
        while self._ready:
            link = self._ready[0]
            if link.ready_messages:
                return link
            try:
                link.take(1)
            except EndOfTopic:
                self._at_end.add(link)
            except MagnetarError as error:
                self._handle_error(link, error)
                continue
            self._dequeue()
        return None

    async def wait_for_batch(
        self, timeout_millis: int | None, enough: int, enough_bytes: int | None
    ) -> None:
        """Wait until `enough` messages or `enough_bytes` bytes are prefetched.

        Returns early if a topic's receive queue is full or an error is pending. Raises
        OperationTimeout after `timeout_millis`.
        """
        self._enter()
        try:
            async with asyncio.timeout(None if timeout_millis is None else timeout_millis / 1000):
                while not self._is_enough(enough, enough_bytes):
                    await self._receivers.wait()
        except TimeoutError as error:
            raise OperationTimeout(
                f"fewer than {enough} messages arrived within {timeout_millis} ms"
            ) from error

    def take(self, max_messages: int, max_bytes: int | None) -> list[Message]:
        """Return queued messages without waiting. If there are none, raise any pending error."""
        found = self._take(max_messages, max_bytes)
        if not found:
            self._raise_pending()
        return found

    def next_turns(self, max_messages: int) -> tuple[list[Link], int]:
        """Return the topics whose turn is next, and the number of messages for each."""
        links = list(islice(self._ready, max(max_messages // TURN_MESSAGES, 1)))
        return links, max_messages // max(len(links), 1)

    def take_turn(self, link: Link, count: int) -> None:
        """Dequeue a topic's next messages, which the application already has, and end its turn."""
        link.take(count)
        self._at_end.discard(link)
        if link in self._listed:
            self._ready.remove(link)
            self._ready.append(link)
            self._left = TURN_MESSAGES
        self.on_taken()

    async def _wait(
        self, timeout_millis: int | None, max_messages: int, max_bytes: int | None
    ) -> list[Message]:
        """Wait for messages and return them. No message is lost if the call is cancelled."""
        self._enter()
        try:
            async with asyncio.timeout(None if timeout_millis is None else timeout_millis / 1000):
                while not (found := self._take(max_messages, max_bytes)):
                    self._raise_pending()
                    await self._receivers.wait()
                    if self.poison_guard is not None and self.poison_guard.needed:
                        return []
                return found
        except TimeoutError as error:
            raise OperationTimeout(f"no message within {timeout_millis} ms") from error

    def _take(self, max_messages: int, max_bytes: int | None) -> list[Message]:
        """Take prefetched messages from the topics in round-robin order."""
        taken: list[Message] = []
        while self._ready and max_messages > 0:
            link = self._ready[0]
            try:
                found = link.take(min(max_messages, self._left), max_bytes, at_least_one=not taken)
            except EndOfTopic:
                self._at_end.add(link)
                self._dequeue()
                continue
            except MagnetarError as error:
                self._handle_error(link, error)
                if self._pending_errors and not taken:
                    raise self._pending_errors.popleft() from error
                continue
            if not found:
                if link.ready_messages:
                    break  # the next message does not fit into this batch
                self._dequeue()
                continue
            self._at_end.discard(link)
            taken += found
            if found[-1].entry.last_chance:
                break
            max_messages -= len(found)
            if max_bytes is not None:
                max_bytes = max(
                    max_bytes
                    - sum([message.entry.view.message_bytes(message.index) for message in found]),
                    0,
                )
            self._left -= len(found)
            if self._left <= 0:
                self._ready.rotate(-1)
                self._left = TURN_MESSAGES
        self.on_taken()  # even if empty, since a removed link may have freed capacity
        return taken

    def _handle_error(self, link: Link, error: MagnetarError) -> None:
        to_report = self._on_error(link, error)
        if to_report is not None:
            self._pending_errors.append(to_report)

    def _raise_pending(self) -> None:
        """Raise the pending error, if any."""
        if self._pending_errors:
            raise self._pending_errors.popleft()
        if self.end is not None:
            raise self.end
        if self._all_at_end and self.has_all_links():
            raise EndOfTopic("all topics were terminated, and all their messages were received")

    def _is_enough(self, enough: int, enough_bytes: int | None) -> bool:
        """Return whether a batch is full, no more messages will come, or an error is pending."""
        if self._pending_errors or self.end is not None:
            return True
        count = size_bytes = 0
        for link in self._ready:
            link.open_window()
            error = link.trouble
            if link.queue_full or (error is not None and not isinstance(error, EndOfTopic)):
                return True
            count += link.ready_messages
            size_bytes += link.ready_bytes
        if count >= enough or (enough_bytes is not None and size_bytes >= enough_bytes):
            return True
        return (
            bool(self._links)
            and all(isinstance(link.trouble, EndOfTopic) for link in self._links)
            and self.has_all_links()
        )

    @property
    def _all_at_end(self) -> bool:
        """Whether all topics are terminated and have been read to their end."""
        if not self._links or len(self._at_end) < len(self._links):
            return False
        self._at_end = {one for one in self._at_end if isinstance(one.trouble, EndOfTopic)}
        return len(self._at_end) == len(self._links)

    def _enqueue(self, link: Link) -> None:
        self.on_arrival(link)
        if link not in self._listed:
            self._listed.add(link)
            self._ready.append(link)
        self._receivers.wake()

    def _dequeue(self) -> None:
        self._listed.discard(self._ready.popleft())
        self._left = TURN_MESSAGES
