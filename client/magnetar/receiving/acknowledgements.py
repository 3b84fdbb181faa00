"""Groups a consumer's acknowledgements into requests.

Only one group is in flight at a time, and new acknowledgements are collected in the next group. If
the connection is lost, the group in flight is resent on the next connection, so the consumer always
learns its outcome eventually.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from math import inf

from magnetar.concurrency.shielded import shield
from magnetar.errors import MagnetarError
from magnetar.message import Message, ReceivedEntry, appended_ms_of, check_topic, epoch_of
from magnetar.message_id import MessageId, stored_id
from magnetar.receiving.receive_queue import Position, ReceiveQueue, bits_of
from magnetar.wire import broker_pb2 as pb

MAX_POSITIONS_PER_REQUEST = 10_000
"""Maximum number of entries in one request; brokers refuse much larger requests."""


class Acknowledgement:
    """The pending result of `Consumer.acknowledge`.

    Acknowledgements that are sent in one request share one such object. Await it to wait until they
    are durable. Awaiting raises the error if they failed.
    """

    __slots__ = (
        "_abort_epoch",
        "_future",
        "_on_awaited",
        "cumulative",
        "done",
        "entries",
        "epoch",
        "error",
        "ids",
        "times_ms",
    )

    def __init__(self, on_awaited: Callable[[], None] = lambda: None) -> None:
        self._on_awaited = on_awaited
        self.entries: dict[ReceivedEntry, list[int]] = {}
        self.ids: dict[Position, int | None] = {}
        self.times_ms: dict[Position, int] = {}
        self.cumulative: MessageId | None = None
        self._abort_epoch = 0
        self.epoch: int | None = None
        """The epoch in which the acknowledged messages were delivered.

        Each seek starts a new epoch, and the broker ignores acknowledgements from earlier epochs.

        :meta private:
        """
        self.done = False
        """Whether the acknowledgements are durable or have failed."""
        self.error: MagnetarError | None = None
        """The error with which the acknowledgements failed, or None."""
        self._future: asyncio.Future[None] | None = None

    def __await__(self) -> Generator[object]:
        if not self.done:
            if self._future is None:
                self._future = asyncio.get_running_loop().create_future()
                self._on_awaited()
            yield from shield(self._future)
        if self.error is not None:
            raise self.error

    @property
    def urgent(self) -> bool:
        """Whether this group of acknowledgements must be sent at once.

        That is the case if a task awaits the group, or if it contains a cumulative acknowledgement.

        :meta private:
        """
        return self._future is not None or self.cumulative is not None

    def finish(self, error: MagnetarError | None) -> None:
        """Set the outcome and wake the tasks that await it.

        :meta private:
        """
        self.done, self.error = True, error
        if self._future is not None and not self._future.done():
            self._future.set_result(None)

    def add_id(self, message_id: MessageId) -> None:
        """Add a message to the group by its id. A batch index of -1 means the whole entry.

        :meta private:
        """
        position = (message_id.ledger_id, message_id.entry_id)
        self.add_time(position, appended_ms_of(message_id))
        before = self.ids.get(position, 0)
        if message_id.batch_index < 0 or before is None:
            self.ids[position] = None
        else:
            self.ids[position] = before | 1 << message_id.batch_index

    def add_time(self, position: Position, appended_ms: int) -> None:
        """Record an entry's append time. Of two entries with one position, the older one counts.

        :meta private:
        """
        if appended_ms:
            self.times_ms[position] = min(self.times_ms.get(position, appended_ms), appended_ms)

    def bitmaps(self) -> dict[Position, int | None]:
        """Return a bitmap of the individually acknowledged messages of each entry.

        A bitmap of None means the whole entry.

        :meta private:
        """
        found = dict(self.ids)
        for entry, indexes in self.entries.items():
            position = entry.position
            before = found.get(position, 0)
            count = entry.view.count  # for a filtered entry, only the messages that remain
            whole = len(indexes) >= count == len(entry.indexes) and not entry.view.picked
            bits = bits_of(indexes)
            if before is None or (whole and bits == bits_of(entry.indexes)):
                found[position] = None
            else:
                found[position] = before | bits
        return found


def dropped() -> Acknowledgement:
    """Return a completed acknowledgement that is never sent.

    It is used for a message that was received before a failover to another cluster. The new cluster
    does not know that message's id, and will redeliver the message.
    """
    group = Acknowledgement()
    group.finish(None)
    return group


class Acknowledgements:
    """Several groups of acknowledgements. Await it to wait until all are durable."""

    __slots__ = ("groups",)

    def __init__(self, groups: Iterable[Acknowledgement]) -> None:
        self.groups = list(dict.fromkeys(groups))

    def __await__(self) -> Generator[object]:
        for group in self.groups:
            yield from group.__await__()


class Acknowledger:
    """Collects one consumer's acknowledgements into groups, and tracks the group in flight."""

    def __init__(self, queue: ReceiveQueue, on_awaited: Callable[[], None] = lambda: None) -> None:
        self._queue = queue
        self._on_awaited = on_awaited
        self._open: Acknowledgement | None = None
        self._full: deque[Acknowledgement] = deque()
        self._in_flight: Acknowledgement | None = None
        self._bitmaps: dict[Position, int | None] = {}
        self._request_id = 0

    def add(self, message: Message | MessageId) -> Acknowledgement:
        """Queue the acknowledgement of one message, and return the group in which it will be sent.

        Raises InvalidArgument for an invalid id, or for a message of another topic.
        """
        if not isinstance(message, Message):
            return self._add_id(stored_id(message))
        group = self._open
        if group is not None and (indexes := group.entries.get(message.entry)) is not None:
            indexes.append(message.index)
            return group
        check_topic(message, self._queue.topic_name)
        group = self._group(message.entry.epoch)
        if len(group.entries) >= MAX_POSITIONS_PER_REQUEST:
            group = self._begin(group.epoch)
        group.entries[message.entry] = [message.index]
        group.add_time(message.entry.position, message.entry.appended_ms)
        return group

    def add_many(self, messages: Iterable[Message | MessageId]) -> Iterator[Acknowledgement]:
        """Queue acknowledgements for the messages, and yield the groups in which they will be sent.

        The same group may be yielded more than once. Raises InvalidArgument at the first invalid
        message. The acknowledgements of the earlier messages stay queued.
        """
        entry: ReceivedEntry | None = None
        indexes: list[int] = []
        for message in messages:
            if isinstance(message, Message):
                if message.entry is entry:  # usually the same entry as the previous message
                    indexes.append(message.index)
                    continue
                group, entry = self.add(message), message.entry
                indexes = group.entries[entry]
                yield group
            else:
                yield self.add(message)

    def _add_id(self, message_id: MessageId) -> Acknowledgement:
        group = self._group(epoch_of(message_id))
        if len(group.ids) >= MAX_POSITIONS_PER_REQUEST:
            group = self._begin(group.epoch)
        group.add_id(message_id)
        return group

    def add_cumulative(self, message_id: MessageId, abort_epoch: int = 0) -> Acknowledgement:
        """Acknowledge all messages up to and including this one."""
        group = self._group(epoch_of(message_id))
        if group.cumulative is not None and group._abort_epoch != abort_epoch:
            group = self._begin(group.epoch)  # neither of the two covers all that the other does
        group._abort_epoch = abort_epoch
        if group.cumulative is None or _sort_key(message_id) > _sort_key(group.cumulative):
            group.cumulative = message_id
        return group

    def _group(self, epoch: int | None) -> Acknowledgement:
        group = self._open
        return group if group is not None and group.epoch == epoch else self._begin(epoch)

    def _begin(self, epoch: int | None) -> Acknowledgement:
        if self._open is not None:
            self._full.append(self._open)
        self._open = Acknowledgement(self._on_awaited)
        self._open.epoch = epoch
        return self._open

    @property
    def sendable(self) -> bool:
        return self._open is not None and self._in_flight is None

    @property
    def urgent(self) -> bool:
        """Whether the next group of acknowledgements must be sent now instead of collecting
        more.
        """
        return bool(self._full) or (self._open is not None and self._open.urgent)

    @property
    def newest(self) -> Acknowledgement | None:
        """The newest group of acknowledgements that the broker has not confirmed, or None."""
        return self._open or self._in_flight

    def next_request(self, request_id: int) -> pb.Acknowledge | None:
        """Return the request that sends the next group of acknowledgements.

        Returns None if there is nothing to send, or if an earlier group is still in flight.
        """
        if not self.sendable:
            return None
        if self._full:
            self._in_flight = self._full.popleft()
        else:
            self._in_flight, self._open = self._open, None
        return self._request(request_id)

    def resend(self, request_id: int) -> pb.Acknowledge | None:
        """Return a new request for the acknowledgements that were in flight on a lost
        connection.
        """
        return None if self._in_flight is None else self._request(request_id)

    def settled(self, request_id: int, error: MagnetarError | None) -> bool:
        """Complete the group of acknowledgements in flight with the broker's response.

        Returns False, and does nothing, if `request_id` belongs to another request.
        """
        group = self._in_flight
        if group is None or request_id != self._request_id:
            return False
        self._in_flight = None
        if error is None and (group.epoch is None or group.epoch >= self._queue.epoch):
            for position, bits in self._bitmaps.items():
                self._queue.acknowledged(position, bits)
            if (last := group.cumulative) is not None:
                position = last.ledger_id, last.entry_id
                self._queue.acknowledged_up_to(position, last.batch_index, group._abort_epoch)
        group.finish(error)
        return True

    def fail(self, error: MagnetarError | None) -> None:
        """Complete all pending acknowledgements without sending them.

        They fail with `error`, or succeed if it is None.
        """
        for group in (self._in_flight, *self._full, self._open):
            if group is not None:
                group.finish(error)
        self._in_flight = self._open = None
        self._full.clear()

    def _request(self, request_id: int) -> pb.Acknowledge:
        group = self._in_flight
        assert group is not None
        self._request_id = request_id
        self._bitmaps = group.bitmaps()
        request, time_to_check = pb.Acknowledge(request_id=request_id), self._queue.time_to_check
        for position, bits in self._bitmaps.items():
            request.individual.append(position_of(position, bits, group.epoch))
            if time_ms := time_to_check(position, group.times_ms.get(position, 0)):
                request.individual[-1].append_time_ms = time_ms
        if (last := group.cumulative) is not None:
            request.cumulative.CopyFrom(cumulative_position(last, group._abort_epoch))
            position = last.ledger_id, last.entry_id
            request.cumulative.append_time_ms = time_to_check(position, appended_ms_of(last))
        return request


def _sort_key(message_id: MessageId) -> tuple[int, int, float]:
    """Return a key that orders message ids for cumulative acknowledgement.

    The id of a whole entry sorts after the ids of the entry's individual messages.
    """
    index = message_id.batch_index if message_id.batch_index >= 0 else inf
    return message_id.ledger_id, message_id.entry_id, index


def cumulative_position(last: MessageId, abort_epoch: int = 0) -> pb.Position:
    """Return the wire position of a cumulative acknowledgement."""
    return pb.Position(
        ledger_id=last.ledger_id,
        entry_id=last.entry_id,
        batch_index=last.batch_index,
        epoch=epoch_of(last),
        abort_epoch=abort_epoch,
    )


def position_of(position: Position, bits: int | None, epoch: int | None = None) -> pb.Position:
    """Return the protobuf position for messages of one entry.

    `bits` is a bitmap of batch indexes, or None for the whole entry.
    """
    found = pb.Position(ledger_id=position[0], entry_id=position[1], batch_index=-1, epoch=epoch)
    if bits is not None:
        found.batch_indexes = bits.to_bytes((bits.bit_length() + 7) // 8, "little")
    return found


def positions_of(message_ids: Iterable[MessageId]) -> list[pb.Position]:
    """Convert message ids to protobuf positions, with one position per entry.

    An id with a negative batch index stands for the whole entry.
    """
    bits: dict[tuple[tuple[int, int], int | None, int], int | None] = {}
    for one in message_ids:
        key = ((one.ledger_id, one.entry_id), epoch_of(one), appended_ms_of(one))
        before = bits.get(key, 0)
        if one.batch_index < 0 or before is None:
            bits[key] = None
        else:
            bits[key] = before | 1 << one.batch_index
    positions = []
    for (entry, epoch, appended_ms), mask in bits.items():
        positions.append(position_of(entry, mask, epoch))
        positions[-1].append_time_ms = appended_ms
    return positions
