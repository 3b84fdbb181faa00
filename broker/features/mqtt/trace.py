"""Finds the state of one message in the MQTT sessions that subscribe to it."""

from collections.abc import Iterator

from broker.features.mqtt.dispatch.matching import Found, matches
from broker.features.mqtt.state.history import Drop
from broker.features.mqtt.state.records import Queued
from broker.features.mqtt.state.session import MqttSession
from broker.features.mqtt.state.skipped import is_skipped
from broker.features.mqtt.state.store import MqttStore
from magnetar.admin.inspection_values import SubscriptionTrace

_UNSENT = (Drop.TOO_LARGE, Drop.DELETED)


def sessions_of(store: MqttStore, found: Found) -> dict[MqttSession, Queued]:
    """Return the sessions and shared subscriptions that get a message, each with its copy."""
    return matches(store.subscribers.filters_for(found.heading.topic), found)


def state_in(
    store: MqttStore, session: MqttSession, copy: Queued, found: Found, now_ms: int
) -> SubscriptionTrace:
    """Return the state of a session's copy of a message.

    Finished copies are not recorded, so one that may have been dropped is unknown.
    """
    name, ordinal = session.share or session.opened.client_id, copy.ordinal
    members = store.members.get(session.share, ()) if session.share else ()
    for holder in (session, *members):
        group = 0 if holder is session else session.id
        for state, queued in _pending(holder):
            if (queued.ordinal, queued.group, queued.is_retained_copy) == (ordinal, group, False):
                consumer = holder.opened.client_id if state == "held" else ""
                return SubscriptionTrace(name, state, consumer=consumer)
    is_missed = session.lagging_from is not None and session.lagging_from <= ordinal
    if is_missed and not copy.qos and is_skipped(session.skipped, ordinal):
        return SubscriptionTrace(name, "filtered", reason="QoS 0 is not kept for an offline client")
    if is_missed or ordinal in session.deferred or ordinal >= store.routed_ordinal:
        return SubscriptionTrace(name, "waiting")
    if not copy.qos:
        return SubscriptionTrace(name, "unknown", reason="QoS 0 is sent only to a connected client")
    if 0 < found.stored().expires_ms <= now_ms:
        return SubscriptionTrace(name, "unknown", reason="it was acknowledged, or has expired")
    histories = filter(None, (one.history for one in (session, *members)))
    if any(one.has_dropped(_UNSENT, found.append_time_ms - 1) for one in histories):
        reason = "the session has dropped messages since, perhaps this one"
        return SubscriptionTrace(name, "unknown", reason=reason)
    return SubscriptionTrace(name, "acknowledged")


def _pending(session: MqttSession) -> Iterator[tuple[str, Queued]]:
    yield from (("held", one) for one in session.in_flight.values() if one)
    yield from (("waiting", one) for one in session.queue)
