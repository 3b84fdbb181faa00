"""Where a subscription starts that a consumer asks for and the topic does not have."""

from __future__ import annotations

from contextlib import suppress

from broker.api import InitialPosition, Joining, OpenConsumer
from broker.log.topic_log import TopicLog
from magnetar.errors import MagnetarError, SubscriptionNotFound


def start_of(request: OpenConsumer, topic_created_ms: int) -> InitialPosition:
    """A topic that is newer than a pattern's subscription is consumed from its first message."""
    re_created = request.joining is Joining.RECONNECTING and request.must_exist
    if re_created or is_later_topic(request, topic_created_ms):
        return InitialPosition.EARLIEST
    return request.initial_position


def is_later_topic(request: OpenConsumer, topic_created_ms: int) -> bool:
    """Whether the topic is newer than the consumer's pattern subscription."""
    return 0 < request.subscribed_ms <= topic_created_ms


async def stored_messages(log: TopicLog) -> int:
    """Return how many messages a new subscription at the end does not get."""
    with suppress(MagnetarError):  # unreadable old messages must not refuse the consumer
        return log.end_ordinal - (await log.locate(None, InitialPosition.EARLIEST, 0))[1]
    return 0


def missing_subscription(topic: str, name: str) -> SubscriptionNotFound:
    """The error for a consumer that reconnects: a new subscription would skip messages unseen."""
    return SubscriptionNotFound(
        f"subscription {name!r} of {topic} was deleted while this consumer was away; subscribe"
        " again to create a new one"
    )
