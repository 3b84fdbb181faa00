"""Metrics with Pulsar's names and units, so that Pulsar's Grafana dashboards work."""

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Generator, Iterator, Mapping
from typing import Final

from prometheus_client.core import Metric

from broker.protocols.http.topic_metrics import BY_SUBSCRIPTION, BY_TOPIC, Labels, TopicSnapshot
from broker.topic.meters import Meters
from magnetar import __version__
from magnetar.cluster_names import DEFAULT_CLUSTER
from serverlib.histogram import Histogram, quantiles_ms
from serverlib.metric_table import PAUSE, MetricTable, Value, slices

_ALIASES: Final = {
    "topics_count": "topic_loaded",
    "subscriptions_count": "topic_subscriptions",
    "producers_count": "topic_producers",
    "consumers_count": "topic_consumers",
    "in_messages_total": "topic_published_messages_total",
    "in_bytes_total": "topic_published_bytes_total",
    "out_messages_total": "topic_delivered_messages_total",
    "out_bytes_total": "topic_delivered_bytes_total",
    "msg_backlog": "topic_backlog_messages",
    "storage_backlog_size": "topic_backlog_bytes",
    "storage_size": "topic_stored_bytes",
    "storage_logical_size": "topic_stored_bytes",
    "storage_offloaded_size": "topic_offloaded_bytes",
    "subscription_back_log": "subscription_backlog_messages",
    "subscription_back_log_no_delayed": "subscription_backlog_messages",
    "subscription_unacked_messages": "subscription_unacknowledged_messages",
    "subscription_consumers_count": "subscription_consumers",
}
_RATES: Final = {
    "rate_in": "Messages published",
    "throughput_in": "Bytes published",
    "rate_out": "Messages delivered",
    "throughput_out": "Bytes delivered",
    "subscription_msg_rate_out": "Messages delivered",
    "subscription_msg_throughput_out": "Bytes delivered",
}
_LATENCIES_S: Final = {
    **{
        f"storage_write_latency_le_{bound_ms}".replace(".", "_"): bound_ms / 1000
        for bound_ms in (0.5, 1, 5, 10, 20, 50, 100, 200, 1000)
    },
    "storage_write_latency_overflow": math.inf,
}
_SIZES_BYTES: Final = {
    "entry_size_le_128": 128,
    "entry_size_le_512": 512,
    **{f"entry_size_le_{bound_kb}_kb": bound_kb << 10 for bound_kb in (1, 2, 4, 16, 100)},
    "entry_size_le_1_mb": 1 << 20,
    "entry_size_le_overflow": math.inf,
}
_TEXTS: Final = {
    **{name: f"The same as `magnetar_{ours}`." for name, ours in _ALIASES.items()},
    **{name: f"{what} per second, over the last minute." for name, what in _RATES.items()},
    **dict.fromkeys(_LATENCIES_S, "Batches of the last minute in this range of milliseconds."),
    **dict.fromkeys(_SIZES_BYTES, "Batches of the last minute in this range of sizes."),
}

PULSAR_METRICS: Final = MetricTable(
    "pulsar_",
    {
        "Pulsar's names": {
            "version_info{version}": "Always 1; the label is Magnetar's version.",
            "broker_publish_latency{quantile}": (
                "Publish latency in milliseconds, over the last minute."
            ),
            **{
                name + (BY_SUBSCRIPTION if name.startswith("subscription_") else BY_TOPIC): text
                for name, text in _TEXTS.items()
            },
        }
    },
    {"cluster": DEFAULT_CLUSTER},
)


def pulsar_values(
    snapshot: TopicSnapshot, now_s: float
) -> Generator[Metric, None, dict[str, Value]]:
    """Yield pauses, and return the values of `PULSAR_METRICS`."""
    recent: dict[str, dict[Labels, float]] = defaultdict(dict)
    latencies = []
    for some_series in slices([*snapshot.series.items()]):
        for labels, series in some_series:
            latencies.append(series.meters.publish_seconds.last_minute(now_s))
            for name, value in _last_minute(series.meters, now_s):
                recent[name][labels] = value
        yield PAUSE
    for subscriptions in slices([*snapshot.subscriptions.items()]):
        for labels, subscription in subscriptions:
            traffic = subscription.traffic.read(now_s)
            recent["subscription_msg_rate_out"][labels] = traffic.messages_per_second
            recent["subscription_msg_throughput_out"][labels] = traffic.bytes_per_second
        yield PAUSE
    return {
        "version_info": {__version__: 1},
        "broker_publish_latency": quantiles_ms([sum(one) for one in zip(*latencies, strict=True)]),
        **{name: snapshot.values[ours] for name, ours in _ALIASES.items()},
        **recent,
    }


def _last_minute(meters: Meters, now_s: float) -> Iterator[tuple[str, float]]:
    for direction, counter in (("in", meters.incoming), ("out", meters.outgoing)):
        traffic = counter.read(now_s)
        counter.sample(now_s)
        yield f"rate_{direction}", traffic.messages_per_second
        yield f"throughput_{direction}", traffic.bytes_per_second
    yield from _ranges(meters.publish_seconds, _LATENCIES_S, now_s)
    yield from _ranges(meters.batch_bytes, _SIZES_BYTES, now_s)


def _ranges(
    histogram: Histogram, bounds: Mapping[str, float], now_s: float
) -> Iterator[tuple[str, float]]:
    """Yield the name of each Pulsar histogram bucket, with its count over the last minute.

    The counts are not cumulative, although Pulsar's bucket names contain `le`.
    """
    counts, start = histogram.last_minute(now_s), 0
    for name, bound in bounds.items():
        end = bisect_left(histogram.bounds, bound) + 1
        yield name, sum(counts[start:end])
        start = end
