"""Traces a message to the groups and MQTT sessions of a topic, and finds its possible copies."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from operator import itemgetter
from typing import Final

from broker.access.context import require_principal
from broker.access.rules import SEARCH, Resource
from broker.features.groups.feature import GROUP, Groups
from broker.features.mqtt.dispatch.matching import messages_in
from broker.features.mqtt.feature import MQTT_SESSION, Mqtt
from broker.features.mqtt.state.records import PRODUCER_PREFIX
from broker.features.mqtt.trace import sessions_of, state_in
from broker.features.mqtt_exchange.conversion import to_exchange, topic_of
from broker.features.queues.feature import Queues
from broker.features.queues.routing.deaths import DeathReason, dead_letter
from broker.features.queues.routing.message import Message, message_at
from broker.features.queues.routing.names import mqtt_topic, queue_topic
from broker.features.queues.routing.values import MQTT_SESSIONS, Queue
from broker.service.administration.cluster.inspection import OwnerTrace, TraceTarget
from broker.service.administration.trace.causes import with_cause
from broker.service.broker import Broker
from broker.topic.forwarding.copies import view_of
from broker.topic.log.stored_entry import StoredEntry
from broker.topic.state.skip_history import Cause
from broker.topic.topic import Topic
from magnetar.admin.inspection_values import MessageTrace, SubscriptionTrace
from magnetar.errors import InvalidArgument, InvalidFrame
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import TopicName

MAX_ROWS: Final = 1_000
"""The number of groups, and of sessions, in one trace."""
MAX_QUEUES: Final = 100
SESSIONS_PER_TURN: Final = 50


class FeatureTrace:
    """Adds what a topic's features know about one stored message to its trace."""

    def __init__(self, broker: Broker, topic: Topic, entry: StoredEntry, index: int) -> None:
        name = TopicName.parse(topic.name)
        self._broker = broker
        self._topic = topic
        self._namespace = f"{name.tenant}/{name.namespace}"
        self._entry = entry
        self._index = index
        self._ordinal = entry.first_ordinal + index
        self._warnings: list[str] = []

    async def added_to(self, trace: MessageTrace) -> OwnerTrace:
        """Return the trace with the groups and sessions, and where its copies may be."""
        others = (*self._groups(), *await self._sessions())
        targets: list[TraceTarget] = []
        with suppress(InvalidArgument, InvalidFrame):  # no exchange has routed such a message
            if (message := self._as_routed()) is not None:
                targets = await self._permitted(await self._targets(message))
                if message.exchange:
                    trace = replace(
                        trace, exchange=message.exchange, routing_key=message.routing_key
                    )
        warnings = (*trace.warnings, *self._warnings)
        return OwnerTrace(replace(trace, others=others, warnings=warnings), tuple(targets))

    def _groups(self) -> Iterator[SubscriptionTrace]:
        if (groups := self._topic.features.get(Groups)) is None:
            return
        offsets = {name: one.offset for name, one in groups.positions.items()}
        offsets |= groups.lag_starts.offsets
        self._warn_if_cut(len(offsets), MAX_ROWS, "Kafka groups")
        for name, offset in sorted(offsets.items(), key=itemgetter(1))[:MAX_ROWS]:
            if name in groups.positions:
                place, cause = "committed", groups.cause_of(name, self._ordinal)
            else:
                place, cause = "not committed since a member began at", Cause.BEFORE_START
            reason = f"it has {place} offset {offset}; the message has {self._ordinal}"
            row = SubscriptionTrace(name, "waiting", reason=reason, kind=GROUP.code)
            yield with_cause(row, cause) if offset > self._ordinal else row

    async def _sessions(self) -> list[SubscriptionTrace]:
        rows: list[SubscriptionTrace] = []
        if (mqtt := self._topic.features.get(Mqtt)) is None:
            return rows
        resource = Resource.named(topic=self._topic.name)
        sees_clients = await self._broker.access.allows(
            require_principal(), "devices.get", resource
        )
        for found in messages_in(self._topic.name, [self._entry], self._ordinal, self._ordinal + 1):
            copies = sessions_of(mqtt.store, found)
            if not sees_clients and any(not one.share for one in copies):
                self._warnings.append("only the tenant's administrators see MQTT clients' sessions")
                copies = {session: one for session, one in copies.items() if session.share}
            self._warn_if_cut(len(copies), MAX_ROWS, "MQTT sessions")
            for session, copy in islice(copies.items(), MAX_ROWS):
                row = replace(
                    state_in(mqtt.store, session, copy, found, self._broker.clock.wall_ms()),
                    kind=MQTT_SESSION.code,
                )
                rows.append(row if sees_clients else replace(row, consumer=""))
                if len(rows) % SESSIONS_PER_TURN == 0:
                    await yield_to_loop()
        return rows

    @property
    def _queue(self) -> Queue | None:
        queues = self._topic.features.get(Queues)
        return queues.own.queue if queues and queues.own else None

    def _as_routed(self) -> Message | None:
        """Return the message as exchanges see it, or None if none does."""
        topic, view = self._topic, view_of(self._entry)
        if (queue := self._queue) is not None:
            return message_at(view, self._index, queue.name, is_routed=True)
        is_joined = topic.policies.mqtt_joins_amq_topic
        is_joined &= topic.name == mqtt_topic(self._namespace).full
        if is_joined and view.header.producer_name.startswith(PRODUCER_PREFIX):
            for found in messages_in(topic.name, [self._entry], self._ordinal, self._ordinal + 1):
                return to_exchange(found.stored().message, found.append_time_ms, 0)
        return None

    async def _targets(self, message: Message) -> list[TraceTarget]:
        """Return where today's bindings send the message, and where its dead letter."""
        own = self._queue
        dead_letter_exchange = own and own.rules.dead_letter_exchange
        if not message.exchange and dead_letter_exchange is None:
            return []
        topology = await self._broker.parts.router.topology(self._namespace)
        targets = []
        if message.exchange:
            queues = topology.route(message.exchange, message, is_due=True)
            targets = [self._target(one, message) for one in queues]
            targets = [one for one in targets if one.topic != self._topic.name]
        if own is not None and isinstance(dead_letter_exchange, str):
            key = own.rules.dead_letter_routing_key
            letter = dead_letter(
                message, own.name, DeathReason.REJECTED, 0, dead_letter_exchange, key
            )
            queues = topology.route(dead_letter_exchange, letter, is_due=True)
            targets[:0] = (
                self._target(x, letter, own.name) for x in queues if x is not MQTT_SESSIONS
            )
        self._warn_if_cut(len(targets), MAX_QUEUES, "queues")
        return targets[:MAX_QUEUES]

    def _target(self, queue: Queue, message: Message, died_in: str = "") -> TraceTarget:
        if queue is MQTT_SESSIONS:
            return TraceTarget(mqtt_topic(self._namespace).full, "", topic_of(message.routing_key))
        key = message.routing_key if message.exchange else ""
        return TraceTarget(queue_topic(self._namespace, queue).full, queue.name, key, died_in)

    async def _permitted(self, targets: list[TraceTarget]) -> list[TraceTarget]:
        access, principal = self._broker.access, require_principal()
        allowed = [
            one
            for one in targets
            if await access.allows(principal, SEARCH, Resource.named(topic=one.topic))
        ]
        if len(allowed) < len(targets):
            self._warnings.append("the queues that you may not consume are left out")
        return allowed

    def _warn_if_cut(self, count: int, limit: int, what: str) -> None:
        if count > limit:
            self._warnings.append(f"only {limit:,} of {count:,} {what} are shown")
