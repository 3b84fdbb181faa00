"""One consumer or reader, as its stream sees it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol

from broker.conversation import (
    ConsumerEvent,
    Delivery,
    HeldUp,
    InitialPosition,
    MessagePosition,
    OnDeliveries,
    OnEnded,
    OnEvent,
    in_hand_of,
)
from broker.on_done import OnDone
from magnetar.errors import AlreadyClosed, ConnectionFailed, MagnetarError

if TYPE_CHECKING:
    from broker.dispatch.dispatcher import Dispatcher

SPARE_BEGUN = 64
"""`begun` is cleaned up when it has so many more than twice the entries that are held."""



class ConsumerHost(Protocol):
    """What a consumer needs of its subscription."""

    name: str
    dispatcher: Dispatcher

    @property
    def topic_name(self) -> str: ...

    @property
    def backlog_messages(self) -> int: ...

    @property
    def max_deliveries(self) -> int: ...

    def acknowledge(
        self, individual: Sequence[MessagePosition], cumulative: MessagePosition | None,
        on_done: OnDone,
    ) -> None: ...

    def negative(
        self, session: ConsumerSession, positions: Sequence[MessagePosition], *, delay_ms: int = 0,
        reason: str = "", counted: bool = True,
    ) -> None: ...

    async def seek(
        self, position: MessagePosition | None, initial_position: InitialPosition,
        publish_time_ms: int, *, inclusive: bool,
    ) -> int: ...

    async def last_message(self) -> MessagePosition | None: ...

    async def unsubscribe(self, session: ConsumerSession) -> None: ...

    def detach(self, session: ConsumerSession) -> None:
        """The consumer is gone for good."""

    def cut(self, session: ConsumerSession) -> None:
        """The consumer's connection broke."""


class ConsumerSession:
    """Takes permits, acknowledgements and seeks; hands out deliveries.

    `backlog_bytes` tells how much the stream has not yet sent; above the limit dispatch waits
    until `resume()` is called.
    """

    __slots__ = (
        "_deliver", "_ended", "_frame_bytes", "_on_event", "_outgoing", "_outgoing_bytes",
        "_subscription", "backlog_bytes", "begun", "closed", "consumer_id", "delivered_messages",
        "exact", "held", "name", "parked", "permits", "return_token", "tells_beginnings",
        "told_end", "unacknowledged",
    )

    def __init__(
        self, subscription: ConsumerHost, consumer_id: int, name: str, deliver: OnDeliveries,
        ended: OnEnded, backlog_bytes: Callable[[], int], on_event: OnEvent, frame_bytes: int,
    ) -> None:
        self._subscription = subscription
        self.consumer_id = consumer_id
        self.name = name
        self._deliver = deliver
        self._ended = ended
        self._on_event = on_event
        self.backlog_bytes = backlog_bytes
        self._frame_bytes = frame_bytes
        self._outgoing: list[Delivery] = []
        self._outgoing_bytes = 0
        self.permits = 0
        self.exact = False
        """Gets no message beyond its permits: batches are cut for it."""
        self.delivered_messages = 0
        self.unacknowledged = 0
        """Messages it has and nobody has acknowledged. Kept by `broker.dispatch.in_flight`, as is
        `held`: the entries they are of."""
        self.held: dict[tuple[int, int], None] = {}
        self.tells_beginnings = False
        """See OpenConsumer. If so, it may reconnect with its `return_token`."""
        self.return_token = ""
        self.begun: dict[tuple[int, int], int] = {}
        """Masks, by entry, of the messages that its application has received, as far as it told."""
        self.parked = False
        """It lost its turn for having no room; kept by `broker.dispatch.choice`."""
        self.told_end = False
        self.closed = False

    @property
    def topic(self) -> str:
        """The full name."""
        return self._subscription.topic_name

    @property
    def subscription_name(self) -> str:
        return self._subscription.name

    @property
    def backlog_messages(self) -> int:
        """Of its subscription: not acknowledged."""
        return self._subscription.backlog_messages

    @property
    def max_deliveries(self) -> int:
        """Of its subscription: after so many a message is given up; 0: never."""
        return self._subscription.max_deliveries

    @property
    def acknowledgements_may_wait(self) -> bool:
        """Until it is told ACKNOWLEDGE_AT_ONCE. Where keys are looked at, messages of one wait for
        those before it all the time."""
        return not self._subscription.dispatcher.mode.ordered

    @property
    def outgoing_bytes(self) -> int:
        return self._outgoing_bytes

    def add_permits(self, messages: int) -> None:
        """So many messages more may be sent."""
        if not self.closed:
            self.permits += messages
            self._subscription.dispatcher.offer(self)

    def resume(self) -> None:
        """The stream has sent what it was given."""
        if not self.closed:
            self._subscription.dispatcher.offer(self)

    def acknowledge(
        self, individual: Sequence[MessagePosition], cumulative: MessagePosition | None,
        on_done: OnDone,
    ) -> None:
        """Acknowledge messages; done when the state ledger has it on Qa bookies."""
        if self.closed:
            on_done(AlreadyClosed("the consumer's session ended; it will get the messages again"))
            return
        self._subscription.acknowledge(individual, cumulative, on_done)

    def negative(
        self, positions: Sequence[MessagePosition], delay_ms: int = 0, reason: str = "", *,
        counted: bool = True,
    ) -> None:
        """Deliver these again, here or elsewhere, so much later. `counted`: as a failure, for
        this reason; else they were not used, and come again in their old place."""
        if positions and not self.closed:
            self._subscription.negative(
                self, positions, delay_ms=delay_ms, reason=reason, counted=counted)

    def begin(self, positions: Sequence[MessagePosition]) -> None:
        """The application gets these now: they count as delivered if the consumer is lost."""
        if len(self.begun) > 2 * len(self.held) + SPARE_BEGUN:
            self.begun = {key: mask for key, mask in self.begun.items() if key in self.held}
        for key, mask in in_hand_of(positions).items():
            self.begun[key] = self.begun.get(key, 0) | mask

    def redeliver(self, positions: Sequence[MessagePosition]) -> None:
        """Deliver these again, here or elsewhere, counting it."""
        self.negative(positions)

    def give_back(self, positions: Sequence[MessagePosition]) -> None:
        """These were not used: they go to whoever is next, no delivery more, in their old place."""
        self.negative(positions, counted=False)

    async def seek(
        self, position: MessagePosition | None = None,
        initial_position: InitialPosition = InitialPosition.LATEST, publish_time_ms: int = 0,
        *, inclusive: bool = True,
    ) -> int:
        """Begin again at (or after) a message, at a time or at an end; answers the new delivery
        epoch."""
        return await self._subscription.seek(
            position, initial_position, publish_time_ms, inclusive=inclusive)

    async def last_message(self) -> MessagePosition | None:
        """The newest message of the topic; None when it has none."""
        return await self._subscription.last_message()

    async def unsubscribe(self) -> None:
        """Delete the subscription with its cursor; raises ConsumerBusy if others use it."""
        await self._subscription.unsubscribe(self)

    def offer(self, delivery: Delivery) -> None:
        """Collect for the next frame."""
        self._outgoing.append(delivery)
        self._outgoing_bytes += len(delivery.entry)
        if self._outgoing_bytes >= self._frame_bytes:
            self.flush()

    def flush(self) -> None:
        """Hand the collected deliveries to the stream."""
        if self._outgoing:
            outgoing, self._outgoing, self._outgoing_bytes = self._outgoing, [], 0
            self._deliver(outgoing)

    def tell(self, event: ConsumerEvent | HeldUp) -> None:
        """Something other than messages, behind those that were handed out before."""
        if not self.closed:
            self.flush()
            self._on_event(event)

    def close(self, in_hand: Sequence[MessagePosition] = ()) -> None:
        """The client left: what it has not acknowledged goes to others, or to its next session. If
        it tells beginnings, only what it has `in_hand` counts as delivered."""
        if not self.closed:
            self.closed = True
            self._outgoing.clear()
            if self.tells_beginnings:
                self._subscription.dispatcher.returns.take_back_unused(self, in_hand_of(in_hand))
            self._subscription.detach(self)

    def cut(self) -> None:
        """The connection broke: the client may have crashed, or may reconnect."""
        if not self.closed:
            self.closed = True
            self._outgoing.clear()
            self._subscription.cut(self)

    def replaced(self) -> None:
        """The client reconnected before this broken connection was noticed."""
        if not self.closed:
            self.cut()
            self._ended(ConnectionFailed("the consumer reconnected"))

    def end(self, error: MagnetarError) -> None:
        """The broker ends the session."""
        if not self.closed:
            self.closed = True
            self._outgoing.clear()
            self._subscription.detach(self)
            self._ended(error)
