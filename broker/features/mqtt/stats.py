"""Reports a topic's MQTT sessions."""

from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import NamedTuple

from broker.features.mqtt.state.session import MqttSession
from broker.features.mqtt.state.store import MqttStore
from broker.topic.log.owed_log import OwedLog
from magnetar.admin.topic_values import MqttStats
from metadata.gaps import Gaps


class Behind(NamedTuple):
    """A client id or a shared filter, the first ordinal that it needs, and what it is owed."""

    name: str
    floor: int
    messages: int


def sessions_owed(
    store: MqttStore, stored_from: Callable[[int], int]
) -> Iterator[tuple[MqttSession, int]]:
    """Yield each session and shared subscription, with the number of messages that it is owed.

    `stored_from` counts the routed messages from an ordinal on. For a session that began to lag at
    an earlier owner, that gives an upper bound.
    """
    stored_from = cache(stored_from)
    for session in store.sessions.values():
        yield session, owed_to(session, stored_from)


def owed_to(session: MqttSession, stored_from: Callable[[int], int]) -> int:
    """Like `sessions_owed`, for one session."""
    messages = len(session.queue) + len(session.in_flight) + len(session.deferred)
    if session.lagging_from is not None:
        missed = session.missed
        messages += stored_from(session.lagging_from) if missed is None else missed
    return messages


def stored_from(store: MqttStore, gaps: Gaps, copies: OwedLog, ordinal: int) -> int:
    """Return how many routed messages a loaded topic has from an ordinal on."""
    in_log = gaps.count(max(ordinal, copies.below), store.routed_ordinal)
    return copies.messages_from(ordinal) + in_log


def sessions_behind(store: MqttStore, gaps: Gaps, copies: OwedLog) -> list[Behind]:
    """Return the session that needs the oldest message, and the one with the largest backlog.

    The second is left out unless its backlog is larger than that of the first.
    """
    slowest = largest = None
    for session, messages in sessions_owed(store, partial(stored_from, store, gaps, copies)):
        if (floor := session.floor) is None:
            continue
        if slowest is None or floor < slowest.floor:
            slowest = Behind(session.share or session.opened.client_id, floor, messages)
        if largest is None or messages > largest.messages:
            largest = Behind(session.share or session.opened.client_id, floor, messages)
    if slowest is None or largest is None:
        return []
    return [slowest, largest] if largest.messages > slowest.messages else [slowest]


def mqtt_stats(store: MqttStore, behind: list[Behind], connections: int, problem: str) -> MqttStats:
    """Return the MQTT section of a topic's statistics. Shared subscriptions are not sessions."""
    sessions = [one for one in store.sessions.values() if not one.share]
    slowest = behind[0] if behind else Behind("", 0, 0)
    return MqttStats(
        connections=connections,
        sessions=len(sessions),
        subscriptions=sum(len(one.subscriptions) for one in sessions),
        queued_messages=store.queued_messages,
        retained_messages=store.retained.messages,
        retained_bytes=store.retained.memory_bytes,
        slowest_session=slowest.name,
        backlog_messages=slowest.messages,
        problem=problem,
    )
