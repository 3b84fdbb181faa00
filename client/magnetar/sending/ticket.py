"""Tickets, the awaitable results of `send` and `send_many`."""

import asyncio
from collections.abc import Callable, Generator, Iterator, Sequence

from magnetar.concurrency.shielded import shield
from magnetar.errors import MagnetarError
from magnetar.message_id import MessageId
from magnetar.scheduled_id import ScheduledId
from magnetar.sending.batch import Batch

MessageRange = tuple[Batch, int, int, int]
"""Consecutive messages of one batch, as (batch, first index, message count, partition)."""


def settled(batch: Batch) -> asyncio.Future[None]:
    """Return the future that completes when the batch's outcome is known, creating it if needed."""
    future: asyncio.Future[None] | None = batch.waiter
    if future is None:
        future = batch.waiter = asyncio.get_running_loop().create_future()
        if batch.outcome is not None:
            future.set_result(None)
    return future


def notify_waiters(batch: Batch) -> None:
    """Wake the tasks that await the batch, and call its observers."""
    future: asyncio.Future[None] | None = batch.waiter
    if future is not None and not future.done():
        future.set_result(None)
    if batch.ticket_waiters is not None:
        waiters, batch.ticket_waiters = batch.ticket_waiters, None
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)
    if batch.observers is not None:
        observers, batch.observers = batch.observers, None
        for callback, argument in observers:
            callback(argument)


class Ticket:
    """The pending result of `Producer.send`.

    Awaiting it returns the `MessageId` once the message is durable, or a `ScheduledId` for a
    delayed message. If the message failed, awaiting raises the error, such as `OperationTimeout`,
    `BacklogQuotaExceeded`, `ProducerFenced` or `TopicTerminated`. A ticket can be awaited any
    number of times, or not at all.
    """

    __slots__ = ("_batch", "_index", "_partition")

    def __init__(self, batch: Batch, index: int, partition: int) -> None:
        self._batch = batch
        self._index = index
        self._partition = partition

    def done(self) -> bool:
        """Return whether the message is durable or has failed."""
        return self._batch.outcome is not None

    @property
    def collecting(self) -> bool:
        """Whether the message's batch is still collecting messages, and has not been sent yet."""
        return not self._batch.count and self._batch.outcome is None

    @property
    def error(self) -> MagnetarError | None:
        """The error with which the message failed, or None.

        Reading this property does not count as handling the error, so `flush` still raises it.
        """
        return self._batch.error_of(self._index, 1)

    def result(self) -> MessageId | ScheduledId:
        """Return the message's id without waiting. Call this only when `done` returns True.

        Returns:
            The `MessageId`, or a `ScheduledId` for a delayed message.

        Raises:
            MagnetarError: The message failed with this error.
        """
        return self._batch.message_id(self._partition, self._index)

    def add_done_callback(self, tell: Callable[[Ticket], object]) -> None:
        """Call a function when the outcome is known, or immediately if it already is.

        Args:
            tell: The callback, which receives this ticket. It must not raise.
        """
        batch = self._batch
        if batch.outcome is not None:
            tell(self)
            return
        if batch.observers is None:
            batch.observers = []
        batch.observers.append((tell, self))

    def __await__(self) -> Generator[object, None, MessageId | ScheduledId]:
        batch = self._batch
        if batch.outcome is None:
            # A future of its own wakes the task one turn earlier than a shielded shared one.
            future = asyncio.get_running_loop().create_future()
            if batch.ticket_waiters is None:
                batch.ticket_waiters = {}
            batch.ticket_waiters[future] = None
            try:
                yield from future
            except asyncio.CancelledError:
                if batch.ticket_waiters is not None:
                    del batch.ticket_waiters[future]
                raise
        return batch.message_id(self._partition, self._index)

    def _located(self) -> Iterator[MessageRange]:
        yield self._batch, self._index, 1, self._partition


class Tickets:
    """The pending results of `Producer.send_many` or `Producer.send_batch`.

    Awaiting the object returns the list of all ids in order, or raises the first error. Iterating
    over it yields a `Ticket` for each message.
    """

    __slots__ = ("_partition", "_parts")

    def __init__(self, parts: Sequence[tuple[Batch, int, int]], partition: int) -> None:
        self._parts = parts
        self._partition = partition

    def done(self) -> bool:
        """Return whether every message is durable or has failed."""
        return all(batch.outcome is not None for batch, _, _ in self._parts)

    @property
    def error(self) -> MagnetarError | None:
        """The error of the first message that has failed so far, or None.

        Reading this property does not count as handling the error, so `flush` still raises it.
        """
        errors = (batch.error_of(first, count) for batch, first, count, _ in self._located())
        return next(filter(None, errors), None)

    def __len__(self) -> int:
        return sum(count for _, _, count in self._parts)

    def __iter__(self) -> Iterator[Ticket]:
        for batch, first, count in self._parts:
            for index in range(first, first + count):
                yield Ticket(batch, index, self._partition)

    def __await__(self) -> Generator[object, None, list[MessageId | ScheduledId]]:
        parts = list(self._located())
        for batch, _, _, _ in parts:
            if batch.outcome is None:
                yield from shield(settled(batch))
        # Raising the first error reports the failures of all these messages.
        for batch, first, count, _ in parts:
            batch.report(first, count)
        return [
            batch.message_id(partition, index)
            for batch, first, count, partition in parts
            for index in range(first, first + count)
        ]

    def _located(self) -> Iterator[MessageRange]:
        for batch, first, count in self._parts:
            yield batch, first, count, self._partition
