"""Keeps redriven messages from the subscriptions and readers that are not their recipient."""

from __future__ import annotations

from broker.topic.log.topic_log import TopicLog
from broker.topic.subscriptions.view import SubscriptionView


def skip_addressed(subscription: SubscriptionView, log: TopicLog) -> None:
    """Acknowledge the stored messages that are for others. Call it whenever a cursor is set."""
    others = log.recipients.for_others(subscription.name, subscription.cursor.floor)
    if ranges := [(first, end, -1) for first, end in others]:
        subscription.acknowledge_ordinals(ranges)
