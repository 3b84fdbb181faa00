"""A consumer that passes each message to interceptors."""

from collections.abc import Iterable
from typing import override

from magnetar.batch_receive_policy import BatchReceivePolicy
from magnetar.interceptors import ConsumerInterceptors
from magnetar.links.connection import Connections
from magnetar.message import Message
from magnetar.message_id import MessageId
from magnetar.receiving.acknowledgements import Acknowledgement, Acknowledgements
from magnetar.receiving.consumer import TopicConsumer
from magnetar.receiving.consumer_options import ConsumerOptions
from magnetar.receiving.transactional_acknowledgements import acknowledge_each
from magnetar.redelivery_backoff import Delay
from magnetar.topic import TopicName
from magnetar.transactions.transaction import Transaction


def topic_consumer(
    connections: Connections, topic: TopicName, options: ConsumerOptions
) -> TopicConsumer:
    """Create a consumer, with interceptors if the options have any."""
    kind = InterceptedConsumer if options.interceptors else TopicConsumer
    return kind(connections, topic, options)


class InterceptedConsumer(TopicConsumer):
    """A consumer of one topic or partition that calls interceptors."""

    def __init__(
        self, connections: Connections, topic: TopicName, options: ConsumerOptions
    ) -> None:
        super().__init__(connections, topic, options)
        self._interceptors = ConsumerInterceptors(options.interceptors)

    @override
    async def receive(self, timeout_millis: int | None = None) -> Message:
        return self._intercept(await super().receive(timeout_millis))

    @override
    async def receive_many(
        self,
        max_messages: int = 1000,
        timeout_millis: int | None = None,
        max_bytes: int | None = None,
    ) -> list[Message]:
        return list(
            map(
                self._intercept, await super().receive_many(max_messages, timeout_millis, max_bytes)
            )
        )

    @override
    async def batch_receive(self, policy: BatchReceivePolicy | None = None) -> list[Message]:
        return list(map(self._intercept, await super().batch_receive(policy)))

    @override
    def take(
        self, most: int, most_bytes: int | None = None, *, at_least_one: bool = True
    ) -> list[Message]:
        taken = super().take(most, most_bytes, at_least_one=at_least_one)
        return list(map(self._intercept, taken))

    @override
    def acknowledge(
        self, message: Message | MessageId, *, transaction: Transaction | None = None
    ) -> Acknowledgement:
        acknowledgement = super().acknowledge(message, transaction=transaction)
        self._interceptors.on_acknowledge(self, message, False)
        return acknowledgement

    @override
    def acknowledge_many(
        self, messages: Iterable[Message | MessageId], *, transaction: Transaction | None = None
    ) -> Acknowledgements:
        return acknowledge_each(self.acknowledge, messages, transaction)

    @override
    def acknowledge_cumulative(
        self, message: Message | MessageId, *, transaction: Transaction | None = None
    ) -> Acknowledgement:
        acknowledgement = super().acknowledge_cumulative(message, transaction=transaction)
        self._interceptors.on_acknowledge(self, message, True)
        return acknowledgement

    @override
    def negative_acknowledge(
        self, message: Message | MessageId, delay: Delay | None = None, reason: str = ""
    ) -> None:
        super().negative_acknowledge(message, delay, reason)
        self._interceptors.on_negative_acknowledge(self, message, reason)

    @override
    def reject(self, message: Message | MessageId, reason: str = "") -> None:
        super().reject(message, reason)
        self._interceptors.on_negative_acknowledge(self, message, reason)

    @override
    def _start_handling(self, message: Message) -> Message:
        return self._interceptors.before_receive(self, super()._start_handling(message))

    def _intercept(self, message: Message) -> Message:
        if self.poison_guard.for_handlers:
            return message
        return self._interceptors.before_receive(self, message)
