"""Metrics by namespace, topic and subscription; `broker.meters` decides which series there are."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from broker.meters import Meters
from broker.subscriptions.subscription import Subscription
from broker.topic.topic import Topic
from metadata.histogram import Histogram
from metadata.metric_table import MetricTable, Value

BY_TOPIC: Final = "{namespace,topic}"
BY_SUBSCRIPTION: Final = "{namespace,topic,subscription}"

Source = TypeVar("Source")
Labels = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Series:
    """The topics that share a pair of labels."""

    meters: Meters
    topics: list[Topic]


@dataclass(frozen=True, slots=True)
class _Line(Generic[Source]):
    text: str
    read: Callable[[Source], float | Histogram]


def _of_topics(text: str, read: Callable[[Topic], float]) -> _Line[Series]:
    return _Line(text, lambda series: sum(map(read, series.topics)))


def _of_subscriptions(text: str, read: Callable[[Subscription], float]) -> _Line[Series]:
    return _of_topics(text, lambda topic: sum(map(read, topic.subscriptions())))


_TOPIC: Final[Mapping[str, _Line[Series]]] = {
    "topic_publish_seconds": _Line(
        "Histogram of the time from accepting a batch until it is durable. It leaves out the wait"
        " for a rate or a quota.", lambda one: one.meters.publish_seconds),
    "topic_end_to_end_seconds": _Line(
        "Histogram of the time from accepting a batch, or from a delayed message becoming due,"
        " until it is first sent to a subscription's consumer, in whole milliseconds.",
        lambda one: one.meters.end_to_end_seconds),
    "topic_batch_bytes": _Line(
        "Histogram of the size of published batches.", lambda one: one.meters.batch_bytes),
    "topic_published_messages_total": _Line(
        "Messages published.", lambda one: one.meters.incoming.messages),
    "topic_published_bytes_total": _Line("Bytes published.", lambda one: one.meters.incoming.bytes),
    "topic_delivered_messages_total": _Line(
        "Messages sent to consumers and readers.", lambda one: one.meters.outgoing.messages),
    "topic_delivered_bytes_total": _Line(
        "Bytes sent to consumers and readers.", lambda one: one.meters.outgoing.bytes),
    "topic_backlog_messages": _of_subscriptions(
        "Messages not acknowledged yet, summed over the subscriptions.",
        lambda one: one.backlog_messages if one.name else 0),
    "topic_backlog_bytes": _of_topics(
        "Size of the backlog, as the backlog quota counts it.",
        lambda one: one.quota.status().size_bytes),
    "topic_stored_bytes": _of_topics(
        "Bytes stored, counting one copy.", lambda one: one.log.managed.size_bytes),
    "topic_scheduled_messages": _of_topics(
        "Delayed messages that are not due yet.", lambda one: one.schedule.count),
    "topic_loaded": _Line("Loaded topics and partitions.", lambda one: len(one.topics)),
    "topic_subscriptions": _of_topics("Subscriptions.", lambda one: len(one.state.subscriptions)),
    "topic_producers": _of_topics(
        "Connected producers.", lambda one: len(one.publishing.producers)),
    "topic_consumers": _of_subscriptions(
        "Connected consumers and readers.", lambda one: len(one.consumers)),
    "topic_throttled_producers": _of_topics(
        "Producers that the publish rate slows down.",
        lambda one: len(one.publishing.throttle.throttled)),
    "topic_throttled_subscriptions": _of_subscriptions(
        "Subscriptions and readers that a dispatch rate slows down.",
        lambda one: one.dispatcher.throttled_by is not None),
}
_SUBSCRIPTION: Final[Mapping[str, _Line[Subscription]]] = {
    "subscription_backlog_messages": _Line(
        "Messages not acknowledged yet.", lambda one: one.backlog_messages),
    "subscription_unacknowledged_messages": _Line(
        "Messages delivered and not acknowledged yet.",
        lambda one: one.dispatcher.in_flight.messages),
    "subscription_delivered_messages_total": _Line(
        "Messages sent to consumers.", lambda one: one.dispatcher.traffic.messages),
    "subscription_consumers": _Line("Connected consumers.", lambda one: len(one.consumers)),
}

TOPIC_METRICS: Final = MetricTable("magnetar_", {
    "By namespace and topic": {name + BY_TOPIC: one.text for name, one in _TOPIC.items()},
    "By subscription": {name + BY_SUBSCRIPTION: one.text for name, one in _SUBSCRIPTION.items()},
})


class TopicSnapshot:
    """The series of one scrape, and the values of `TOPIC_METRICS`."""

    def __init__(self, topics: Iterable[Topic], most_subscriptions: int) -> None:
        self.series: dict[Labels, Series] = {}
        named: list[Subscription] = []
        for topic in topics:
            meters = topic.meters
            labels = meters.namespace, meters.topic
            self.series.setdefault(labels, Series(meters, [])).topics.append(topic)
            if meters.topic:
                named += topic.state.subscriptions.values()
        self.subscriptions: dict[Labels, Subscription] = {
            (one.meters.namespace, one.topic_name,
             f"{one.group} ({one.member})" if one.member else one.name): one
            for one in heapq.nlargest(most_subscriptions, named, lambda one: one.backlog_messages)
        }
        self.values = _read(_TOPIC, self.series) | _read(_SUBSCRIPTION, self.subscriptions)


def _read(lines: Mapping[str, _Line[Source]], sources: Mapping[Labels, Source]) -> dict[str, Value]:
    return {
        name: {labels: line.read(source) for labels, source in sources.items()}
        for name, line in lines.items()
    }
