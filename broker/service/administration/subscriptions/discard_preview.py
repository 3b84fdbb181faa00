"""Counts what a change of one subscription's backlog would discard, without making it."""

from collections.abc import Sequence

from broker.service.administration.messages.places import place_of
from broker.service.administration.messages.stored_messages import check_ledger_of
from broker.topic.subscriptions.backlog import skip_target
from broker.topic.subscriptions.subscription import Subscription
from broker.topic.topic import Topic
from magnetar.admin.backlog_values import DiscardPreview
from magnetar.admin.topic_values import Where
from magnetar.topic import TopicName


async def preview_seek(topic: Topic, subscription: Subscription, where: Where) -> DiscardPreview:
    place = place_of(where, TopicName.parse(topic.name))
    if place.position is not None:
        check_ledger_of(topic, place.position)
    _, floor = await subscription.positioning.locate(
        place.position, place.initial, place.time_ms, inclusive=True
    )
    end = topic.log.end_ordinal
    floor = min(floor, end)
    skipped = subscription.cursor.unacknowledged_below(floor)
    kept = subscription.backlog.messages - skipped
    repeated = max(topic.log.visible_between(floor, end, subscription.name) - kept, 0)
    may_omit = subscription.backlog.may_omit_messages or topic.log.is_compacted_at(floor)
    return DiscardPreview(skipped, repeated, may_omit and skipped + repeated > 0)


def preview_of(subscription: Subscription, skipped: int) -> DiscardPreview:
    return DiscardPreview(skipped, 0, skipped > 0 and subscription.backlog.is_upper_bound)


def preview_skip(topic: Topic, subscription: Subscription, messages: int) -> DiscardPreview:
    end = skip_target(topic.log, subscription, messages)
    return preview_of(subscription, subscription.cursor.unacknowledged_below(end))


def sum_of_previews(previews: Sequence[DiscardPreview]) -> DiscardPreview:
    return DiscardPreview(
        sum(one.skipped_messages for one in previews),
        sum(one.repeated_messages for one in previews),
        any(one.is_upper_bound for one in previews),
    )
