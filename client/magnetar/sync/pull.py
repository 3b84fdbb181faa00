"""The blocking pull consumer."""

from typing import Any, override

from magnetar.message import Message
from magnetar.message_id import MessageId
from magnetar.receiving.pull import Messages
from magnetar.receiving.pull import PullConsumer as AsyncPullConsumer
from magnetar.redelivery_backoff import Delay
from magnetar.sync.closable import Closable
from magnetar.sync.transaction import Transaction, unwrapped


class PullConsumer[Value = Any](Closable):
    """Pulls messages from a subscription on demand. Create it with `Client.create_puller`.

    This is the blocking form of `magnetar.PullConsumer`, whose methods document the arguments and
    exceptions in full.
    """

    def __init__(self, puller: AsyncPullConsumer) -> None:
        super().__init__()
        self._puller = puller

    @property
    def topic(self) -> str:
        """The topic's full name."""
        return self._puller.topic

    @property
    def subscription_name(self) -> str:
        """The subscription's name."""
        return self._puller.subscription_name

    @property
    def consumer_name(self) -> str:
        """The consumer's name.

        The broker reserves (leases) pulled messages for this name, so pull consumers with the same
        name share those messages.
        """
        return self._puller.consumer_name

    @property
    def closed(self) -> bool:
        """Whether `close` has been called."""
        return self._puller.closed

    def pull(
        self, max_messages: int = 100, wait_millis: int = 0, max_bytes: int = 0
    ) -> list[Message[Value]]:
        """Return the available messages, which the broker reserves for this consumer for a limited
        time.

        The list is empty if no message arrives within `wait_millis`. See
        `magnetar.PullConsumer.pull` for the arguments and exceptions.
        """
        return self._run(self._puller.pull(max_messages, wait_millis, max_bytes))

    def acknowledge(self, messages: Messages, *, transaction: Transaction | None = None) -> None:
        """Acknowledge one or more messages, and wait until the acknowledgements are durable.

        See `magnetar.PullConsumer.acknowledge` for the arguments and exceptions.
        """
        self._run(self._puller.acknowledge(messages, transaction=unwrapped(transaction)))

    def acknowledge_cumulative(
        self, message: Message | MessageId, *, transaction: Transaction | None = None
    ) -> None:
        """Acknowledge a message and all earlier messages in its partition.

        The call waits until the acknowledgement is durable. See
        `magnetar.PullConsumer.acknowledge_cumulative` for the arguments and exceptions.
        """
        self._run(self._puller.acknowledge_cumulative(message, transaction=unwrapped(transaction)))

    def negative_acknowledge(
        self, messages: Messages, delay: Delay | None = None, reason: str = ""
    ) -> None:
        """Report that processing messages failed, so that they are redelivered after a delay.

        See `magnetar.PullConsumer.negative_acknowledge` for the arguments and exceptions.
        """
        self._run(self._puller.negative_acknowledge(messages, delay, reason))

    def give_back(self, messages: Messages) -> None:
        """Return unprocessed messages to the broker for redelivery, without counting a failure.

        See `magnetar.PullConsumer.give_back` for the arguments and exceptions.
        """
        self._run(self._puller.give_back(messages))

    def extend_lease(self, messages: Messages, lease_millis: int | None = None) -> None:
        """Keep pulled messages reserved for this consumer for longer, so that they are not
        redelivered.

        See `magnetar.PullConsumer.extend_lease` for the arguments and exceptions.
        """
        self._run(self._puller.extend_lease(messages, lease_millis))

    @override
    def close(self) -> None:
        """Close the consumer, and cancel any pulls that are waiting.

        Messages that are still leased go back to the broker. They are redelivered without counting
        a failure.
        """
        self._run_close(self._puller.close())
