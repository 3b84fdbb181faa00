"""Reserves the unacknowledged messages of a disconnected consumer for a grace period.

If the consumer reconnects in time, it keeps the messages that its application is processing. Its
prefetched messages are redelivered without counting as failed. If it does not reconnect, all its
messages are redelivered, and are suspected of having crashed it (see
`broker.topic.state.suspects`).

A consumer whose credentials expired gets a grace period even if it has no messages. This lets it
remain the exclusive or active consumer while it renews them.
"""

import asyncio

from broker.api.requests import OpenConsumer
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.subscriptions.host import HelperHost
from magnetar.errors import ConnectionFailed


class AbsentConsumers:
    """The disconnected consumers of a subscription that may still reconnect."""

    def __init__(self, subscription: HelperHost) -> None:
        self._subscription = subscription
        self._timers: dict[ConsumerSession, asyncio.TimerHandle] = {}

    def __len__(self) -> int:
        return len(self._timers)

    def begin(self, consumer: ConsumerSession) -> None:
        """Start the grace period of a consumer whose connection broke."""
        subscription = self._subscription
        subscription.dispatcher.suspend(consumer)
        grace_ms = subscription.policies.consumer_return_ms
        expected = consumer.has_in_flight or consumer.lost_access
        if expected and grace_ms and not subscription.view.has_untracked:
            self._timers[consumer] = asyncio.get_running_loop().call_later(
                grace_ms / 1000, self._expire, consumer
            )
        else:
            self._expire(consumer)

    def replace(self, token: str) -> None:
        """End a reconnecting consumer's old session, if the broker still considers it connected.

        `token` is the session's `return_token`.
        """
        for consumer in self._subscription.consumers if token else ():
            if consumer.return_token == token:
                consumer.replaced()
                return

    def refuse_if_reserved(self, request: OpenConsumer) -> None:
        """Raise ConnectionFailed if the subscription is reserved for a disconnected consumer.

        A single-consumer subscription is reserved while its consumer reconnects with renewed
        credentials.
        """
        if (
            self._subscription.dispatcher.mode.single_consumer
            and self._returning(request) is None
            and any(absent.lost_access for absent in self._timers)
        ):
            raise ConnectionFailed(
                "the subscription is reserved for a consumer that may reconnect with new"
                " credentials (policy consumer_return_ms); try again"
            )

    def admit(self, consumer: ConsumerSession, request: OpenConsumer, load_id: str) -> None:
        """Add a consumer. A reconnecting consumer keeps the messages that it was processing."""
        dispatcher = self._subscription.dispatcher
        consumer.reports_begun = request.reports_begun
        consumer.return_token = (
            f"{load_id}-{consumer.consumer_id}" if request.reports_begun else _identity(request)
        )
        consumer.begin(request.unacknowledged)
        before = self._returning(request)
        if before is not None:
            self._end(before)
            # The same token shows the client that it resumed, and still works if the response is
            # lost.
            consumer.return_token = before.return_token
            dispatcher.reconnect(before, consumer, consumer.begun)
            return
        if dispatcher.mode.single_consumer:
            self.expire_all()  # later messages must not come before theirs
        dispatcher.join(consumer)

    def expire_all(self) -> None:
        """End the grace period of all disconnected consumers, and redeliver their messages."""
        for consumer in list(self._timers):
            self._expire(consumer)

    def clear(self) -> None:
        """Forget the disconnected consumers, without queuing their messages for redelivery."""
        for consumer in list(self._timers):
            self._end(consumer)

    def _returning(self, request: OpenConsumer) -> ConsumerSession | None:
        token = request.return_token if request.reports_begun else _identity(request)
        returning = next((absent for absent in self._timers if absent.return_token == token), None)
        if returning is None and not request.reports_begun and request.consumer_name:
            client = token.rpartition(" ")[0]  # it may have a new connection
            alike = (
                absent
                for absent in self._timers
                if absent.return_token.rpartition(" ")[0] == client
            )
            return next(alike, None)
        return returning

    def _end(self, consumer: ConsumerSession) -> None:
        timer = self._timers.pop(consumer, None)
        if timer is not None:
            timer.cancel()

    def _expire(self, consumer: ConsumerSession) -> None:
        self._end(consumer)
        self._subscription.lost(consumer)


def _identity(request: OpenConsumer) -> str:
    """Return a string that identifies a client across reconnects.

    Other systems' clients send no `return_token`, so the broker recognizes them by this string.
    """
    return f"{request.host}/{request.consumer_name} {request.peer}"
