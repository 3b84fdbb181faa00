"""Lists a topic's subscriptions, queue, Kafka groups and MQTT sessions as rows of one table."""

from typing import Final, NamedTuple

from magnetar.admin.topic_values import Lag, SubscriptionStats, TopicStats

QUEUE: Final = "queue"
GROUP: Final = "Kafka group"
MQTT: Final = "MQTT"


class BacklogRow(NamedTuple):
    """One row. A figure is None if this type has none.

    `type` is a subscription's type, `QUEUE`, `GROUP` or `MQTT`. One row has all MQTT sessions.
    """

    name: str
    type: str
    consumers: int
    backlog_messages: int
    oldest_backlog_ms: int
    unacknowledged_messages: int | None = None
    messages_per_second: float | None = None
    subscription: SubscriptionStats | None = None
    lag: Lag | None = None


def backlog_rows(stats: TopicStats) -> list[BacklogRow]:
    """Return a row for everything that consumes the topic and has a backlog of its own."""
    rows = [_of_subscription(one, stats.queue) for one in stats.subscriptions]
    oldest = {one.name: one.oldest_backlog_ms for one in stats.holds if one.kind == "group"}
    rows += (
        BacklogRow(
            one.name,
            GROUP,
            len(one.members),
            one.backlog_messages,
            oldest.get(one.name, 0),
            lag=one.lag,
        )
        for one in stats.groups
    )
    if (mqtt := stats.mqtt) is not None and mqtt.subscriptions:
        times = (one.oldest_backlog_ms for one in stats.holds if one.kind == "mqtt_session")
        rows.append(
            BacklogRow(
                f"{mqtt.sessions:,} session{'s' * (mqtt.sessions != 1)}",
                MQTT,
                mqtt.consumers,
                mqtt.total_backlog_messages,
                min(filter(None, times), default=0),
            )
        )
    return rows


def _of_subscription(stats: SubscriptionStats, queue: str) -> BacklogRow:
    is_queue = bool(queue) and stats.name == QUEUE
    return BacklogRow(
        name=queue if is_queue else stats.name,
        type=QUEUE if is_queue else str(stats.type.value),
        consumers=len({one.name for one in stats.consumers}),
        backlog_messages=stats.backlog_messages,
        oldest_backlog_ms=stats.oldest_backlog_ms,
        unacknowledged_messages=stats.unacknowledged_messages,
        messages_per_second=stats.outgoing.messages_per_second,
        subscription=stats,
        lag=stats.lag,
    )
