"""The interface of all consumers, of one topic or of many."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from typing import Self

from magnetar.batch_receive_policy import BatchReceivePolicy
from magnetar.concurrency.closable import Closable
from magnetar.enums import InitialPosition
from magnetar.errors import EndOfTopic
from magnetar.message import Message
from magnetar.message_id import MessageId
from magnetar.receiving.poison_guard import PoisonGuard
from magnetar.redelivery_backoff import Delay


class Consumer(Closable):
    """Receives a subscription's messages. Create it with `Client.subscribe`, and use it in the same
    event loop as the client.

    Each message is delivered at least once. A lost connection is replaced automatically; messages
    that you have received and not given back are not delivered again.
    """

    poison_guard: PoisonGuard
    """Decides how to hand out messages that may have crashed a worker."""

    # What it is.

    @property
    @abstractmethod
    def topic(self) -> str:
        """The topic's full name; for several topics, the names or the pattern."""

    @property
    def topics(self) -> list[str]:
        """The full names of the topics and partitions that are consumed now."""
        return [self.topic]

    @property
    @abstractmethod
    def subscription_name(self) -> str: ...

    @property
    @abstractmethod
    def consumer_name(self) -> str:
        """The consumer's name; the broker assigns one if none was chosen."""

    @property
    @abstractmethod
    def is_connected(self) -> bool: ...

    @property
    @abstractmethod
    def is_active(self) -> bool:
        """Whether this consumer is served now. A failover subscription serves one consumer at a
        time."""

    @property
    @abstractmethod
    def closed(self) -> bool:
        """Whether the consumer has ended. Messages that have arrived can still be received."""

    @property
    @abstractmethod
    def paused(self) -> bool: ...

    # Receiving.

    @abstractmethod
    async def receive(self, timeout_millis: int | None = None) -> Message:
        """Wait for the next message.

        Raises OperationTimeout, EndOfTopic after the last message of a terminated topic, or the
        error that ended this consumer.
        """

    @abstractmethod
    async def receive_many(
        self,
        max_messages: int = 1000,
        timeout_millis: int | None = None,
        max_bytes: int | None = None,
    ) -> list[Message]:
        """Receive all available messages; waits for at least one. Raises what `receive` raises.

        `max_bytes` limits their total size, including properties and keys, but one message is
        always returned.
        """

    @abstractmethod
    async def batch_receive(self, policy: BatchReceivePolicy | None = None) -> list[Message]:
        """Wait for a batch of messages, as the policy given here or to `subscribe` says.

        Returns fewer messages, or none, after the policy's timeout, and when the receive queue is
        full. Raises EndOfTopic, or the error that ended this consumer.
        """

    @abstractmethod
    def pause(self) -> None:
        """Stop requesting messages. Messages that have arrived can still be received."""

    @abstractmethod
    def resume(self) -> None:
        """Request messages again after `pause`."""

    @abstractmethod
    def _start_handling(self, message: Message) -> Message | None:
        """For listeners: start the message's acknowledgement timeout, and pass it through the
        interceptors. Returns None if its topic is no longer consumed."""

    @property
    @abstractmethod
    def _skipped_messages(self) -> int:
        """How many stored messages the subscription began after, if this consumer created it."""

    # Settling.

    @abstractmethod
    def acknowledge(self, message: Message | MessageId) -> Awaitable[None]:
        """Mark the message as processed, so that it is not delivered again. Await the result to
        wait until this is durable; if you do not, it may be sent a few milliseconds later."""

    @abstractmethod
    def acknowledge_many(self, messages: Iterable[Message | MessageId]) -> Awaitable[None]:
        """Acknowledge several messages; see `acknowledge`."""

    @abstractmethod
    def acknowledge_cumulative(self, message: Message | MessageId) -> Awaitable[None]:
        """Acknowledge this message and all before it, including failed ones. Not available if
        several consumers share the messages, or with `hold_failed_keys`."""

    @abstractmethod
    def negative_acknowledge(
        self, message: Message | MessageId, delay: Delay | None = None, reason: str = ""
    ) -> None:
        """Report that processing failed. The message is delivered again after `delay`, in seconds
        or as a timedelta.

        Without a delay, `redelivery_backoff` decides by the redelivery count, which requires a
        Message and not an id. The broker keeps the delay, even if this consumer ends. A dead letter
        contains the `reason`, up to 1 KiB.
        """

    @abstractmethod
    def give_back(self, messages: Iterable[Message]) -> None:
        """Return unprocessed messages. They are delivered again in their original order, and this
        does not count as a failure."""

    @abstractmethod
    def redeliver_unacknowledged_messages(self) -> None:
        """Have all received and unacknowledged messages delivered again immediately."""

    def reconsume_later(self, message: Message | MessageId, delay: Delay) -> None:
        """The same as `negative_acknowledge` with a delay."""
        self.negative_acknowledge(message, delay)

    # The subscription.

    @abstractmethod
    async def seek(
        self, where: MessageId | int | InitialPosition, *, start_message_id_inclusive: bool = True
    ) -> None:
        """Continue from a message, or from a publish time in milliseconds since the epoch. The
        message itself is delivered too, unless `start_message_id_inclusive` is False.

        This affects all consumers of the subscription. Unacknowledged messages after the new
        position are delivered again.
        """

    @abstractmethod
    async def last_message_id(self) -> MessageId | None:
        """The id of the topic's last message; None if the topic is empty."""

    async def last_message_ids(self) -> dict[str, MessageId | None]:
        """The id of the last message of each topic and partition, by full name; None if it is
        empty."""
        return {self.topic: await self.last_message_id()}

    @abstractmethod
    async def unsubscribe(self) -> None:
        """Delete the subscription and close the consumer."""

    @abstractmethod
    async def close(self) -> None:
        """Send outstanding acknowledgements, give back prefetched messages, and disconnect. Closing
        twice is fine."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        try:
            return await self.receive()
        except EndOfTopic:
            raise StopAsyncIteration from None


OnActiveChanged = Callable[[Consumer, bool], object]
"""Called with the consumer, and whether it is now the active one of a failover subscription."""
