"""The charts on the pages of a topic, subscription, queue or group, which authorize the caller."""

from collections.abc import Callable, Collection, Mapping
from operator import attrgetter
from typing import Final

from broker.api.internal_topics import QUEUE_SUBSCRIPTION
from broker.features.groups.feature import GROUP
from broker.protocols.http.console.charts import MINUTES, Plot
from broker.protocols.http.console.page import PageCall, Values
from broker.service.monitoring.topic_history import WHOLE_TOPIC, SeriesKey
from broker.service.monitoring.topic_samples import TopicSample
from broker.topic.retention.holds import SUBSCRIPTION
from magnetar.admin.group_values import GroupDetails
from magnetar.quantity import size_text

_Measures = Mapping[str, Callable[[TopicSample], float]]
_consumed = attrgetter("consumed_per_second")
_OUTCOMES: Final[_Measures] = {
    "acknowledged": attrgetter("acknowledged_per_second"),
    "failed": attrgetter("failed_per_second"),
}


async def of_topic(call: PageCall) -> Values:
    plot, values = await _with_rates(call, [call.topic], WHOLE_TOPIC, {"delivered": _consumed})
    values["charts"] += [
        plot.chart("Backlog", {"messages": lambda sample: sample.backlog}),
        plot.chart("Storage", {"stored": lambda sample: sample.held}, size_text, unit=1024),
    ]
    return values


async def of_subscription(call: PageCall) -> Values:
    key = SeriesKey(SUBSCRIPTION.code, call.resource.subscription)
    plot, values = await _with_rates(call, [call.topic], key, _OUTCOMES)
    levels = plot.chart(
        "Backlog",
        {"messages": lambda sample: sample.backlog, "unacknowledged": lambda sample: sample.held},
    )
    values["charts"].append(levels)
    return values


async def of_queue(call: PageCall, topic: str) -> Values:
    key = SeriesKey(SUBSCRIPTION.code, QUEUE_SUBSCRIPTION)
    plot, values = await _with_rates(call, [topic], key, _OUTCOMES)
    queued = plot.chart(
        "Queued messages",
        {
            "ready": lambda sample: sample.backlog - sample.held,
            "unacknowledged": lambda sample: sample.held,
        },
    )
    values["charts"].append(queued)
    return values


async def of_group(call: PageCall, group: GroupDetails) -> Values:
    """Chart the group's partitions, which are only those that the caller may see."""
    topics = {f"persistent://{group.namespace}/{partition.topic}" for partition in group.partitions}
    kind, rates = SUBSCRIPTION, _OUTCOMES
    if group.type != "share":
        kind, rates = GROUP, {"committed": _consumed}
    plot, values = await _with_rates(call, topics, SeriesKey(kind.code, group.name), rates)
    values["charts"].append(plot.chart("Lag", {"messages": lambda sample: sample.backlog}))
    return values


async def _with_rates(
    call: PageCall, topics: Collection[str], key: SeriesKey, measures: _Measures
) -> tuple[Plot[TopicSample], Values]:
    minutes = call.number("minutes", 0, MINUTES[-1]) or MINUTES[0]
    history = await call.administration.cluster.topic_history(topics, key, minutes * 60_000)
    times_ms = history.times_ms
    plot = Plot(history.samples, times_ms[0], times_ms[-1], times_ms.step)
    rates = plot.rates({"published": lambda sample: sample.published_per_second, **measures})
    incomplete_ms = [sample.time_ms for sample in history.samples if sample.missing_partitions]
    return plot, {
        "charts": [rates],
        "minutes": minutes,
        "brokers_without_history": history.silent_brokers,
        "incomplete_until_ms": max(incomplete_ms, default=0),
    }
