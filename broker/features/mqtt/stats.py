"""Reports a topic's MQTT sessions."""

from __future__ import annotations

from broker.features.mqtt.store import MqttStore
from magnetar.admin.topic_values import MqttStats
from metadata.gaps import Gaps


def slowest_session(store: MqttStore) -> tuple[int, str]:
    """Return the first ordinal that a session needs, and its client id or its shared filter."""
    floors = (
        (floor, one.share or one.opened.client_id)
        for one in store.sessions.values()
        if (floor := one.floor) is not None
    )
    return min(floors, default=(store.routed_ordinal, ""))


def mqtt_stats(store: MqttStore, gaps: Gaps, connections: int, problem: str) -> MqttStats:
    """Return the MQTT section of a topic's statistics. Shared subscriptions are not sessions."""
    sessions = [one for one in store.sessions.values() if not one.share]
    floor, slowest = slowest_session(store)
    return MqttStats(
        connections=connections,
        sessions=len(sessions),
        subscriptions=sum(len(one.subscriptions) for one in sessions),
        queued_messages=store.queued_messages,
        retained_messages=store.retained.messages,
        retained_bytes=store.retained.memory_bytes,
        slowest_session=slowest,
        backlog_messages=gaps.count(floor, store.routed_ordinal),
        problem=problem,
    )
