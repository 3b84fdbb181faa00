"""The broker's side of one connected consumer or reader."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol

from broker.api.requests import (
    CredentialsEnded,
    Delivery,
    InitialPosition,
    MessagePosition,
    Notification,
    OnDeliveries,
    OnEnded,
    OnEvent,
    OpenConsumer,
    masks_by_entry,
)
from broker.topic.dispatch.consumed_log import ConsumedLog
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.on_done import OnDone
from broker.topic.state.cursor import Cursor, full_mask
from broker.topic.state.redelivery import RedeliveryCounts
from ledger.position import Position
from magnetar.errors import (
    AlreadyClosed,
    ConnectionFailed,
    InvalidArgument,
    MagnetarError,
    Unauthorized,
)
from magnetar.unread import NO_UNREAD
from serverlib.runtime.cycles import free_when_unused

if TYPE_CHECKING:
    from broker.topic.dispatch.dispatcher import Dispatcher

SPARE_BEGUN = 64
"""Number of stale items allowed in `ConsumerSession.begun`.

`begun` is pruned when its size exceeds twice the number of entries in flight plus this number.
"""


class ConsumerHost(Protocol):
    """The members of `Subscription` that `ConsumerSession` uses."""

    name: str
    dispatcher: Dispatcher
    consumed_log: ConsumedLog
    cursor: Cursor
    counts: RedeliveryCounts

    @property
    def topic_name(self) -> str: ...

    @property
    def backlog_messages(self) -> int: ...

    @property
    def waits_for_other_partitions(self) -> bool: ...

    @property
    def max_deliveries(self) -> int: ...

    def start_again(self, session: ConsumerSession) -> None:
        """Note that this consumer's client has dropped all its messages."""

    def acknowledge(
        self,
        individual: Sequence[MessagePosition],
        cumulative: MessagePosition | None,
        on_done: OnDone,
    ) -> None: ...

    def negative(
        self,
        session: ConsumerSession,
        positions: Sequence[MessagePosition],
        *,
        delay_ms: int = 0,
        reason: str = "",
        counted: bool = True,
        is_final: bool = False,
    ) -> None: ...

    async def seek(
        self,
        position: MessagePosition | None,
        initial_position: InitialPosition,
        publish_time_ms: int,
        *,
        inclusive: bool,
    ) -> int: ...

    def read_epoch(self, layout_epoch: int) -> None: ...

    async def unsubscribe(self, session: ConsumerSession) -> None: ...

    def detach(self, session: ConsumerSession) -> None:
        """Remove a consumer that will not reconnect."""

    def connection_lost(self, session: ConsumerSession) -> None:
        """Handle a consumer's broken connection."""


class ConsumerSession:
    """The broker's side of a connected consumer.

    The session receives the client's permits, acknowledgements and seeks, and sends messages to the
    client. `backlog_bytes` returns the number of bytes that the stream has not sent yet. When that
    number reaches the setting `consumer_backlog_bytes`, dispatch to this consumer pauses until
    `resume()` is called.
    """

    __slots__ = (
        "__weakref__",
        "_deliver",
        "_ended",
        "_frame_bytes",
        "_on_event",
        "_outgoing",
        "_outgoing_bytes",
        "_subscription",
        "allows_out_of_order",
        "backlog_bytes",
        "begun",
        "client",
        "closed",
        "consumer_id",
        "cuts_erased",
        "delivered_messages",
        "end_notified",
        "entry_formats",
        "exact",
        "follows_aborts",
        "hash_ranges",
        "held",
        "host",
        "is_pulled",
        "lost_access",
        "missed_messages",
        "name",
        "parked",
        "permits",
        "priority_level",
        "protocol",
        "reports_begun",
        "return_token",
        "skipped_messages",
        "takes_shares",
        "unacknowledged",
        "unread",
        "whole_entries",
        "whole_topic",
    )

    def __init__(
        self,
        *,
        subscription: ConsumerHost,
        request: OpenConsumer,
        consumer_id: int,
        deliver: OnDeliveries,
        ended: OnEnded,
        backlog_bytes: Callable[[], int],
        on_event: OnEvent,
        frame_bytes: int,
    ) -> None:
        self._subscription = subscription
        self.consumer_id = consumer_id
        self.name = request.consumer_name or f"consumer-{consumer_id}"
        self.host = request.host
        self.whole_topic = request.whole_topic
        self.entry_formats = request.entry_formats
        self.whole_entries = request.whole_entries
        self.takes_shares = request.takes_shares
        self.cuts_erased = request.cuts_erased
        self.priority_level = request.priority_level
        self.hash_ranges = request.hash_ranges.ranges if request.hash_ranges else ()
        self.allows_out_of_order = request.allows_out_of_order
        self.client = request.client
        self.protocol = ""
        self._deliver = deliver
        self._ended = ended
        self._on_event = on_event
        self.backlog_bytes = backlog_bytes
        self._frame_bytes = frame_bytes
        self.is_pulled = False
        """Whether its backlog only says if a pull is full, so that each entry needs a check."""
        self._outgoing: list[Delivery] = []
        self._outgoing_bytes = 0
        self.permits = 0
        self.exact = False
        """Whether batches are split so that the consumer never gets more messages than it has
        permits.
        """
        self.delivered_messages = 0
        self.unacknowledged = 0
        """Number of messages delivered to this consumer and not yet acknowledged."""
        self.held: dict[tuple[int, int], None] = {}
        self.reports_begun = False
        """Whether the client can report that its application has started to process a message.

        The broker uses these reports to find messages that crash consumers. Such a client can also
        resume its session after a reconnect, by presenting `return_token`.
        """
        self.follows_aborts = request.follows_aborts
        self.return_token = ""
        self.lost_access = False
        """Whether the session ended because its credentials or permissions became invalid.

        If so, the redelivery count of its unacknowledged messages is not incremented.
        """
        self.begun: dict[tuple[int, int], int] = {}
        """For each entry, a bitmap of the messages that the application has started to process."""
        self.parked = False
        """Whether round-robin dispatch skips this consumer, because it could not take messages."""
        self.skipped_messages = self.missed_messages = 0
        self.unread = NO_UNREAD
        """Number of stored messages before the start position, if this consumer created the
        subscription.
        """
        self.end_notified = False
        self.closed = False

    @property
    def topic(self) -> str:
        """The topic's full name."""
        return self._subscription.topic_name

    @property
    def subscription_name(self) -> str:
        return self._subscription.name

    @property
    def backlog_messages(self) -> int:
        """The subscription's number of unacknowledged messages."""
        return self._subscription.backlog_messages

    @property
    def max_deliveries(self) -> int:
        """Number of deliveries before a message is dead-lettered, or 0 for no limit."""
        return self._subscription.max_deliveries

    @property
    def acknowledgements_may_wait(self) -> bool:
        """Whether the client may delay acknowledgements to send them in groups.

        This is false with key ordering, because a message often cannot be sent until an earlier
        message is acknowledged.
        """
        return not self._subscription.dispatcher.mode.ordered

    @property
    def abort_epoch(self) -> int:
        """The current `Aborted.epoch`, or 0 if the client does not follow aborts."""
        return self._subscription.dispatcher.in_flight.abort_epoch if self.follows_aborts else 0

    @property
    def outgoing_bytes(self) -> int:
        return self._outgoing_bytes

    @property
    def has_permits(self) -> bool:
        return self.permits > 0

    @property
    def has_in_flight(self) -> bool:
        """Whether the consumer has messages that it has neither acknowledged nor returned."""
        return bool(self.held)

    def revoke_permits(self) -> None:
        """Send no more messages until `add_permits` is called."""
        self.permits = 0

    def add_permits(self, messages: int) -> None:
        """Allow the broker to send this many more messages."""
        if not self.closed:
            self.permits += messages
            self._subscription.dispatcher.offer(self)

    def resume(self) -> None:
        """Resume dispatch after the stream has drained."""
        if not self.closed:
            self._subscription.dispatcher.offer(self)

    def acknowledge(
        self,
        individual: Sequence[MessagePosition],
        cumulative: MessagePosition | None,
        on_done: OnDone,
    ) -> None:
        """Acknowledge messages. `on_done` is called once the acknowledgement is durable."""
        if self.closed:
            on_done(AlreadyClosed("the consumer is closed; its messages will be redelivered"))
            return
        self._subscription.acknowledge(individual, cumulative, on_done)

    def negative(
        self,
        positions: Sequence[MessagePosition],
        delay_ms: int = 0,
        reason: str = "",
        *,
        counted: bool = True,
        is_final: bool = False,
    ) -> None:
        """Negatively acknowledge messages, so that they are redelivered after `delay_ms`.

        If `counted` is true, their redelivery count is incremented. Pass false for messages that
        the application never processed. If `is_final` is true, they have no deliveries left.
        """
        if positions and not self.closed:
            self._subscription.negative(
                self,
                positions,
                delay_ms=delay_ms,
                reason=reason,
                counted=counted,
                is_final=is_final,
            )

    def begin(self, positions: Sequence[MessagePosition]) -> None:
        """Record that the application has started to process these messages.

        If this consumer crashes, the broker uses the record to work out which message caused the
        crash.
        """
        if len(self.begun) > 2 * len(self.held) + SPARE_BEGUN:
            self.begun = {key: mask for key, mask in self.begun.items() if key in self.held}
        for key, mask in masks_by_entry(positions).items():
            self.begun[key] = self.begun.get(key, 0) | mask

    def redeliver(self, positions: Sequence[MessagePosition]) -> None:
        """Redeliver these messages, and increment their redelivery count."""
        self.negative(positions)

    def redeliver_all(self, *, counted: bool) -> bool:
        """Redeliver all that this consumer holds. Return False if the broker has not tracked it."""
        self.negative([MessagePosition(*key) for key in self.held], counted=counted)
        self._subscription.start_again(self)
        return not self._subscription.dispatcher.has_untracked

    def held_through(self, last: MessagePosition) -> list[MessagePosition]:
        """Return this consumer's messages that a cumulative acknowledgement would cover."""
        dispatcher, last_key = self._subscription.dispatcher, (last.ledger_id, last.entry_id)
        if not dispatcher.mode.cumulative:
            return []
        found = [MessagePosition(*key) for key in self.held if key < last_key]
        if last_key in self.held:
            with suppress(InvalidArgument):
                sent = dispatcher.in_flight.entries[last_key]
                count = last.cumulative_mask_of(sent.count).bit_length()
                found.append(MessagePosition(*last_key, batch_mask=full_mask(count)))
        return found

    def are_acknowledged(self, first_ordinal: int, mask: int) -> bool:
        """Return whether the subscription has acknowledged all these messages of an entry."""
        return not mask & ~self._subscription.cursor.mask(first_ordinal, mask.bit_length())

    @property
    def partly_acknowledged(self) -> Mapping[int, int]:
        """Bitmaps of the messages that are left in encrypted batches, by offset."""
        return self._subscription.counts.encrypted.left

    def is_tracked(self, key: tuple[int, int]) -> bool:
        """Return whether an entry has messages that wait, or are in flight to any consumer."""
        return self._subscription.dispatcher.outcomes.span_of(key) is not None

    def is_divided(self, key: tuple[int, int]) -> bool:
        """Return whether several consumers hold messages of an entry."""
        sent = self._subscription.dispatcher.in_flight.get(key)
        if sent is None or len(sent.parts) == 1:
            return False
        return len({part.consumer for part in sent.parts}) > 1

    @property
    def has_divided(self) -> bool:
        """False if `is_divided` is false for every entry."""
        return self._subscription.dispatcher.in_flight.has_divided

    def give_back(self, positions: Sequence[MessagePosition]) -> None:
        """Redeliver prefetched messages in order, without incrementing their redelivery count."""
        self.negative(positions, counted=False)

    async def seek(
        self,
        position: MessagePosition | None = None,
        initial_position: InitialPosition = InitialPosition.LATEST,
        publish_time_ms: int = 0,
        *,
        inclusive: bool = True,
    ) -> int:
        """Seek to a message, a publish time, or the start or end of the topic.

        Return the new delivery epoch, which distinguishes later deliveries from those before the
        seek.
        """
        return await self._subscription.seek(
            position, initial_position, publish_time_ms, inclusive=inclusive
        )

    @property
    def expects_messages(self) -> bool:
        """Whether the subscription has a backlog that does not wait for other partitions."""
        return bool(self.backlog_messages) and not self._subscription.waits_for_other_partitions

    def read_epoch(self, layout_epoch: int) -> None:
        """Let a reader continue with this layout epoch; see `EpochReached`."""
        if not self.closed:
            self._subscription.read_epoch(layout_epoch)

    async def last_message(self) -> MessagePosition | None:
        """Return the position of the topic's newest message, or None if it is empty."""
        if (entry := await self.last_entry()) is None:
            return None
        return MessagePosition(entry.ledger_id, entry.entry_id, entry.present.bit_length() - 1)

    @property
    def has_erased(self) -> bool:
        """Whether compaction may have erased messages of the topic's log (C6)."""
        return self._subscription.consumed_log.has_erased

    async def last_entry(self) -> StoredEntry | None:
        """Return the topic's newest entry, or None if it is empty."""
        return await self._subscription.consumed_log.last_entry(
            has_backlog=self.backlog_messages > 0
        )

    async def acknowledged_through(self) -> Position:
        """Return the position before the first entry with an unacknowledged message."""
        log = self._subscription.consumed_log.readable
        return await log.before_ordinal(self.first_unacknowledged)

    @property
    def first_unacknowledged(self) -> int:
        """The ordinal of the subscription's first unacknowledged message."""
        return self._subscription.cursor.floor

    async def unsubscribe(self) -> None:
        """Delete the subscription and its cursor. Raises ConsumerBusy if it has other consumers."""
        await self._subscription.unsubscribe(self)

    def offer(self, deliveries: Sequence[Delivery], size_bytes: int) -> None:
        """Add deliveries with this total size of entries to the next frame."""
        self._outgoing += deliveries
        self._outgoing_bytes += size_bytes
        if self._outgoing_bytes >= self._frame_bytes:
            self.flush()

    def free_bytes(self, max_backlog_bytes: int) -> int:
        """Return the bytes after which the next frame is full, or the stream's backlog is."""
        free_bytes = min(self._frame_bytes, max_backlog_bytes - self.backlog_bytes())
        return free_bytes - self._outgoing_bytes

    def flush(self) -> None:
        """Pass the collected deliveries to the stream."""
        if self._outgoing:
            outgoing, self._outgoing, self._outgoing_bytes = self._outgoing, [], 0
            self._deliver(outgoing)

    def notify(self, event: Notification) -> None:
        """Send an event to the consumer, after all earlier deliveries."""
        if not self.closed:
            self.flush()
            self._on_event(event)

    def close(self, in_progress: Sequence[MessagePosition] = (), *, counted: bool = True) -> None:
        """Close the session at the client's request, and redeliver its unacknowledged messages.

        If `self.reports_begun` is true, the redelivery count is incremented only for the messages
        in `in_progress`, because the application never saw the remaining messages. Otherwise the
        count is incremented for every unacknowledged message, unless `counted` is false.
        """
        if not self.closed:
            self.closed = True
            free_when_unused(self)
            self._outgoing.clear()
            if self.reports_begun or not counted:
                self._subscription.dispatcher.outcomes.take_back_unused(
                    self, masks_by_entry(in_progress)
                )
            self._subscription.detach(self)

    def connection_lost(self) -> None:
        """Handle a broken connection. The client may have crashed, or may reconnect."""
        if not self.closed:
            self.closed = True
            free_when_unused(self)
            self._outgoing.clear()
            self._subscription.connection_lost(self)

    def replaced(self) -> None:
        """End this session, because its client has reconnected on a new connection."""
        if not self.closed:
            self.connection_lost()
            self._ended(ConnectionFailed("the consumer reconnected"))

    def end(self, error: MagnetarError) -> None:
        """End the session from the broker's side with an error."""
        if not self.closed:
            self.closed = True
            free_when_unused(self)
            self._outgoing.clear()
            self.lost_access = isinstance(error, CredentialsEnded | Unauthorized)
            if isinstance(error, CredentialsEnded):
                self._subscription.connection_lost(self)
            else:
                self._subscription.detach(self)
            self._ended(error)
