"""The charts on the pages of a topic, a queue and a group. The page has authorized the caller."""

from __future__ import annotations

from collections.abc import Collection

from broker.api.internal_topics import QUEUE_SUBSCRIPTION
from broker.features.groups.feature import GROUP
from broker.protocols.http.console import formats
from broker.protocols.http.console.charts import MINUTES, Plot
from broker.protocols.http.console.page import Call, Values
from broker.service.monitoring.topic_history import WHOLE_TOPIC, SeriesKey
from broker.service.monitoring.topic_samples import TopicSample
from broker.topic.retention.holds import SUBSCRIPTION
from magnetar.admin.group_values import GroupDetails


async def of_topic(call: Call) -> Values:
    plot, values = await _with_rates(call, [call.topic], WHOLE_TOPIC, "delivered")
    values["charts"] += [
        plot.chart("Backlog", {"messages": lambda sample: sample.backlog}),
        plot.chart("Storage", {"stored": lambda sample: sample.held}, formats.size, unit=1024),
    ]
    return values


async def of_queue(call: Call, topic: str) -> Values:
    key = SeriesKey(SUBSCRIPTION.code, QUEUE_SUBSCRIPTION)
    plot, values = await _with_rates(call, [topic], key, "delivered")
    queued = plot.chart(
        "Queued messages",
        {
            "ready": lambda sample: sample.backlog - sample.held,
            "unacknowledged": lambda sample: sample.held,
        },
    )
    values["charts"].append(queued)
    return values


async def of_group(call: Call, group: GroupDetails) -> Values:
    """Chart the group's partitions, which are only those that the caller may see."""
    topics = {f"persistent://{group.namespace}/{partition.topic}" for partition in group.partitions}
    kind, label = (SUBSCRIPTION, "delivered") if group.type == "share" else (GROUP, "committed")
    plot, values = await _with_rates(call, topics, SeriesKey(kind.code, group.name), label)
    values["charts"].append(plot.chart("Lag", {"messages": lambda sample: sample.backlog}))
    return values


async def _with_rates(
    call: Call, topics: Collection[str], key: SeriesKey, consumed_label: str
) -> tuple[Plot[TopicSample], Values]:
    minutes = call.number("minutes", 0, MINUTES[-1]) or MINUTES[0]
    history = await call.administration.cluster.topic_history(topics, key, minutes * 60_000)
    times_ms = history.times_ms
    plot = Plot(history.samples, times_ms[0], times_ms[-1], times_ms.step)
    rates = plot.rates(
        {
            "published": lambda sample: sample.published_per_second,
            consumed_label: lambda sample: sample.consumed_per_second,
        }
    )
    incomplete_ms = [sample.time_ms for sample in history.samples if sample.missing_partitions]
    return plot, {
        "charts": [rates],
        "minutes": minutes,
        "brokers_without_history": history.silent_brokers,
        "incomplete_until_ms": max(incomplete_ms, default=0),
    }
