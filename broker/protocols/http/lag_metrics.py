"""The lag of the subscriptions, queues and Kafka groups that are furthest behind."""

import heapq
import math
from collections.abc import Generator, Iterable, Iterator
from typing import Final

from prometheus_client.core import Metric

from broker.protocols.http.topic_metrics import Labels, subscription_label
from broker.service.monitoring import lags
from broker.service.monitoring.lags import LagSubject
from broker.settings import MetricLimits
from broker.topic.retention.holds import SUBSCRIPTION
from broker.topic.topic import Topic
from magnetar.dead_letter import REDRIVE
from metadata.unloaded_state import UnloadedState
from serverlib.metric_table import ITEMS_PER_PAUSE, PAUSE, MetricTable, Value

_TEXTS: Final = {
    "messages": "Backlog of a subscription or queue (`kind` is `subscription`), or of a Kafka"
    " consumer group (`group`), in one topic or partition. The `metrics.subscriptions` largest"
    " backlogs of a broker have series. It is an upper bound with a filter, with compaction, and"
    " for a group that has not committed.",
    "seconds": "Age of the oldest message in that backlog, measured every 15 s; 0 until then.",
    "published_per_second": "Messages that enter the backlog, over the last minute.",
    "acknowledged_per_second": "Messages acknowledged or committed, over the last minute.",
    "failed_per_second": "Deliveries that failed, over the last minute.",
    "drain_seconds": "Time until the backlog is gone at these rates; `+Inf` if it does not shrink.",
}
LAG_METRICS: Final = MetricTable(
    "magnetar_lag_",
    {"Lag": {name + "{namespace,topic,kind,name}": text for name, text in _TEXTS.items()}},
)


def lag_values(
    loaded: Iterable[Topic],
    unloaded: Iterable[tuple[str, UnloadedState]],
    limits: MetricLimits,
    now_ms: int,
) -> Generator[Metric, None, dict[str, Value]]:
    """Yield pauses, and return the values of `LAG_METRICS`."""
    found: list[tuple[int, Labels, LagSubject]] = []
    namespaces: set[str] = set()
    for number, (topic, one) in enumerate(_all(loaded, unloaded) if limits.subscriptions else ()):
        if number % ITEMS_PER_PAUSE == 0:
            yield PAUSE
        namespace = topic.partition("://")[2].rpartition("/")[0]
        if len(namespaces) < limits.namespaces:
            namespaces.add(namespace)
        is_subscription = one.kind == SUBSCRIPTION.code
        holds_dead_letters = is_subscription and one.name == REDRIVE
        if namespace in namespaces and one.is_durable and not holds_dead_letters:
            name = subscription_label(one.name) if is_subscription else one.name
            found.append((-one.backlog_messages, (namespace, topic, one.kind, name), one))
    values: dict[str, dict[Labels, float]] = {name: {} for name in _TEXTS}
    largest = heapq.nsmallest(limits.subscriptions, found, key=lambda one: one[:2])
    for number, (_, labels, one) in enumerate(largest):
        if number % ITEMS_PER_PAUSE == 0:
            yield PAUSE
        for name, value in _figures(one, now_ms).items():
            values[name][labels] = value
    return {**values}


def _all(
    loaded: Iterable[Topic], unloaded: Iterable[tuple[str, UnloadedState]]
) -> Iterator[tuple[str, LagSubject]]:
    for topic in loaded:
        if not topic.closing:  # a list, because the topic may change during a pause
            yield from [(topic.name, one) for one in lags.of_loaded(topic)]
    for name, state in unloaded:
        yield from ((name, one) for one in lags.of_unloaded(state))


def _figures(one: LagSubject, now_ms: int) -> dict[str, float]:
    lag = one.lag()
    return {
        "messages": lag.backlog_messages,
        "seconds": max(now_ms - (lag.oldest_backlog_ms or now_ms), 0) / 1000,
        "published_per_second": lag.published_per_second,
        "acknowledged_per_second": lag.acknowledged_per_second,
        "failed_per_second": lag.failed_per_second,
        "drain_seconds": math.inf if lag.drain_seconds is None else lag.drain_seconds,
    }
