"""Reads the lag of one subscription or group from every place that shows it."""

from collections.abc import Iterable
from typing import NamedTuple

from broker.node import BrokerNode
from broker.protocols.http.lag_metrics import lag_values
from broker.service.monitoring.usage import base_name
from magnetar.admin.admin import Admin
from magnetar.admin.topic_values import Lag
from magnetar.topic import TopicName


class Shown(NamedTuple):
    messages: int
    is_upper_bound: bool = False


def _of_lag(lag: Lag | None) -> Shown:
    return Shown(0) if lag is None else Shown(lag.backlog_messages, lag.is_upper_bound)


async def _metric(nodes: Iterable[BrokerNode], topic: str, kind: str, name: str) -> int:
    total = 0
    for broker in (node.broker for node in nodes):
        unloaded = [one for one in broker.inventory.unloaded() if not broker.registry.get(one[0])]
        scrape = lag_values(broker.registry.all(), unloaded, broker.settings.metrics, 0)
        try:
            for _ in range(1_000_000):
                next(scrape)
        except StopIteration as end:
            for (_, partition, *labels), messages in end.value["messages"].items():
                total += messages * (base_name(partition) == topic and labels == [kind, name])
    return total


async def lists_of(
    admin: Admin, nodes: Iterable[BrokerNode], topic: str, kind: str, name: str
) -> dict[str, Shown | None]:
    """Return the views that load no topic. One that says that it is incomplete is None."""
    whole = TopicName.parse(topic)
    namespace = f"{whole.tenant}/{whole.namespace}"
    listed = await admin.subscriptions.backlogs(namespace=namespace, include_all=True)
    lags = {(one.topic, one.kind, one.subscription): one.lag for one in listed.subscriptions}
    row = _of_lag(lags.get((whole.full, kind, name)))
    found: dict[str, Shown | None] = {"backlogs": None}
    if not listed.page.unanswered:
        metric = await _metric(nodes, whole.full, kind, name)
        found = {"backlogs": row, "metrics": row._replace(messages=metric)}
    if kind == "group":
        groups = (await admin.groups.list(namespace=namespace)).groups
        found["groups"] = next(
            (
                Shown(x.lag, x.is_lag_upper_bound)
                for x in groups
                if x.name == name and x.is_lag_complete
            ),
            None,
        )
    return found


async def views_of(
    admin: Admin, nodes: Iterable[BrokerNode], topic: str, kind: str, name: str
) -> dict[str, Shown | None]:
    """Return all views. `kind` is "subscription" or "group"."""
    whole, stats = TopicName.parse(topic), await admin.topics.stats(topic)
    own = [
        x.lag for x in (stats.groups if kind == "group" else stats.subscriptions) if x.name == name
    ]
    holds = [x for x in stats.holds if (x.kind, x.name) == (kind, name)]
    found: dict[str, Shown | None] = {
        "topic": _of_lag(own[0] if own else None),
        "holds": Shown(holds[0].backlog_messages, holds[0].is_upper_bound) if holds else Shown(0),
    }
    if kind == "group":
        group = await admin.groups.get(name, namespace=f"{whole.tenant}/{whole.namespace}")
        found["group"] = Shown(group.lag, any(one.is_lag_upper_bound for one in group.partitions))
    else:
        found["subscription"] = _of_lag((await admin.subscriptions.stats(topic, name)).lag)
        clearing = await admin.subscriptions.preview_discard(topic, name)
        delayed = stats.scheduled_messages
        if not delayed:
            found["clearing"] = Shown(clearing.skipped_messages, clearing.is_upper_bound)
    return found | await lists_of(admin, nodes, topic, kind, name)
