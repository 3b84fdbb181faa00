"""Matches the log's messages with the subscriptions, in the log's order (T1).

A session's queue is bounded. One that is full lags: it remembers where to go on in the log, and
matches the messages from there when it has room again (T4).
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from collections.abc import Iterator
from typing import Final, NamedTuple

from broker.api.requests import OffsetOutOfRange
from broker.features.mqtt.context import MqttContext, MqttHost
from broker.features.mqtt.delivery import Delivery
from broker.features.mqtt.events_pb2 import Message
from broker.features.mqtt.intake import PRODUCER_PREFIX
from broker.features.mqtt.journal import Journal
from broker.features.mqtt.messages import Stored, heading_at, with_content
from broker.features.mqtt.records import Lagging, Queued, Received, Retained, Skipping
from broker.features.mqtt.skipped import is_skipped
from broker.features.mqtt.store import MqttSession, MqttStore, Subscribers
from broker.features.mqtt.topic_tree import TopicTree
from broker.topic.fetching.fetcher import Fetched
from magnetar.entry import EntryView, parse_prefix
from magnetar.errors import InvalidArgument, InvalidFrame, NotSupported
from metadata.levels import MQTT_FLEETS

READ_BYTES: Final = 64 << 10
UNREAD_BYTES: Final = 8 << 20
ENTRY_OVERHEAD_BYTES: Final = 500
MIN_QUEUED: Final = 8
"""What each session may queue even above the topic's limit."""

_log = logging.getLogger(__name__)


class _Found(NamedTuple):
    ordinal: int
    heading: Message
    is_local: bool
    """Whether a client published it here, so that its session id is one of this topic."""
    view: EntryView
    batch_index: int
    append_time_ms: int

    def stored(self) -> Stored:
        return with_content(self.heading, self.view, self.batch_index, self.append_time_ms)


class Routing:
    """Reads the topic's log, and queues each message for the sessions that subscribe to it."""

    def __init__(
        self,
        host: MqttHost,
        store: MqttStore,
        context: MqttContext,
        journal: Journal,
        delivery: Delivery,
    ) -> None:
        self._name = host.name
        self._fetcher = host.open_fetcher()
        self._loaded_ordinal = 0 if store.was_handed_off else host.log.end_ordinal
        """The previous owner may have sent earlier messages. With QoS 0, none is sent twice."""
        self._store = store
        self._limits = context.limits
        self._level = context.level
        self._journal = journal
        self._delivery = delivery
        self._unread: OrderedDict[int, list[Fetched]] = OrderedDict()
        """By session id, the entries that were read for it and did not fit into its queue."""
        self._unread_bytes = 0

    async def _read(self, ordinal: int) -> tuple[list[Fetched], int]:
        """Return the entries from an ordinal on, and the ordinal after them."""
        try:
            entries = await self._fetcher.read(ordinal, READ_BYTES, True, uncompacted=True)
        except OffsetOutOfRange:
            start = await self._fetcher.start_offset()
            if start > ordinal:
                _log.warning(
                    "%s: messages %d to %d were deleted before all MQTT sessions had them",
                    self._name,
                    ordinal,
                    start - 1,
                )
            return [], max(start, ordinal)
        if entries:
            size_bytes = sum(len(one.entry.body) for one in entries)
            self._fetcher.served(ordinal, entries[-1], size_bytes, uses_rate=False)
        return entries, self._fetcher.after_gap(
            entries[-1].entry.end_ordinal if entries else ordinal
        )

    def _messages(self, entries: list[Fetched], first: int, end: int) -> Iterator[_Found]:
        for fetched in entries:
            entry = fetched.entry
            try:
                view, indexes = fetched.messages()
                is_own = view.header.producer_name.startswith(PRODUCER_PREFIX)
                if not is_own:
                    view.verify_messages()
            except (InvalidFrame, InvalidArgument, NotSupported) as error:
                _log.error("%s: MQTT clients cannot get %s: %s", self._name, entry.position, error)
                continue
            is_local = is_own and parse_prefix(entry.body)[0].origin is None
            for index in indexes:
                if first <= (ordinal := entry.first_ordinal + index) < end:
                    heading = heading_at(view, index)
                    yield _Found(ordinal, heading, is_local, view, index, entry.append_time_ms)

    # --- new messages

    async def route_next(self) -> bool:
        """Route some messages. Return False if there were none. The caller commits."""
        store, first = self._store, self._store.routed_ordinal
        entries, end = await self._read(first)
        if not store.subscribers:
            entries = [one for one in entries if one.entry.is_extended]
        for found in self._messages(entries, first, end):
            self._route(found)
        store.routed_ordinal = end
        return end > first

    def _route(self, found: _Found) -> None:
        store, heading, stored = self._store, found.heading, None
        if heading.retain:
            stored = found.stored()
            data = heading.SerializeToString() if heading.payload else b""
            self._journal.change(Retained(heading.topic, found.ordinal, data, stored.expires_ms))
        publisher = store.sessions.get(heading.session) if found.is_local else None
        if publisher is not None and heading.is_will:
            self._journal.change(publisher.opened._replace(will=b""))
        elif publisher is not None and heading.packet_id:  # T2
            self._journal.change(
                Received(publisher.id, heading.packet_id, True), publisher.is_durable
            )
        is_wanted_now = False
        matching = store.subscribers.filters_for(heading.topic)
        for session, queued in _matches(matching, found).items():
            is_owed = queued.qos > 0 or not store.is_offline(session)
            if session.retained is not None and heading.retain and not queued.qos:
                self._delivery.reader.note_live(session, found.ordinal, not is_owed)
            if session.lagging_from is not None:
                if not queued.qos:
                    self._note_skipping(session, found.ordinal, not is_owed)
            elif not is_owed or (not queued.qos and found.ordinal < self._loaded_ordinal):
                continue
            elif self._is_full(session):
                lagging = Lagging(session.id, True, found.ordinal)
                self._journal.change(lagging, session.is_durable)
            else:
                self._delivery.queue(session, queued)
                is_wanted_now = is_wanted_now or self._delivery.is_online(session)
        if is_wanted_now:
            self._delivery.cache(found.ordinal, stored or found.stored())

    def _note_skipping(self, session: MqttSession, ordinal: int, skips: bool) -> None:
        """Store for `catch_up` whether a lagging session skips this message with QoS 0."""
        if is_skipped(session.skipped, ordinal) != skips and self._level() >= MQTT_FLEETS:
            self._journal.change(Skipping(session.id, ordinal), session.is_durable)

    def _is_full(self, session: MqttSession) -> bool:
        if self._store.queued_messages >= self._limits.queued_per_topic:
            return len(session.queue) >= min(MIN_QUEUED, self._limits.queued_per_session)
        return len(session.queue) >= self._limits.queued_per_session

    # --- older messages

    async def catch_up(self, session: MqttSession) -> None:
        """Match some of the messages that a lagging session has missed. The caller commits."""
        if (first := session.lagging_from) is None:
            return
        routed = self._store.routed_ordinal
        if entries := self._take_unread(session.id):
            end = entries[-1].entry.end_ordinal
        else:
            entries, end = await self._read(first)
        if session.id not in self._store.sessions:
            return
        end = min(end, self._store.routed_ordinal) if end > first else routed
        for found in self._messages(entries, first, end):
            queued = _copy_for(session, self._store.subscribers, found)
            if queued and (queued.qos or not is_skipped(session.skipped, found.ordinal)):
                if self._is_full(session):
                    end = found.ordinal
                    self._keep_unread(session.id, [x for x in entries if x.entry.end_ordinal > end])
                    break
                self._delivery.queue(session, queued)
                self._delivery.cache(found.ordinal, found.stored())
        is_lagging = end < self._store.routed_ordinal
        self._journal.change(Lagging(session.id, is_lagging, end), session.is_durable)

    def _keep_unread(self, session_id: int, entries: list[Fetched]) -> None:
        self._unread[session_id] = entries
        self._unread_bytes += _memory_of(entries)
        while self._unread_bytes > UNREAD_BYTES:
            self._take_unread(next(iter(self._unread)))

    def clear_unread(self) -> None:
        """Drop the entries that were read ahead for lagging sessions."""
        self._unread.clear()
        self._unread_bytes = 0

    def _take_unread(self, session_id: int) -> list[Fetched]:
        entries = self._unread.pop(session_id, [])
        self._unread_bytes -= _memory_of(entries)
        return entries

    async def load(self, ordinals: list[int]) -> None:
        """Cache the first of these messages, and those of the others that are stored near it."""
        entries, end = await self._read(first := ordinals[0])
        wanted, result = {*ordinals}, None
        for found in self._messages(entries, first, end):
            if found.ordinal == first:
                result = found.stored()
            elif found.ordinal in wanted:
                self._delivery.cache(found.ordinal, found.stored())
        if not entries:
            for deleted in (one for one in ordinals if first < one < end):
                self._delivery.cache(deleted, None)
        self._delivery.cache(first, result)


def _memory_of(entries: list[Fetched]) -> int:
    return sum(len(one.entry.body) + ENTRY_OVERHEAD_BYTES for one in entries)


def _copy_for(
    session: MqttSession, subscribers: TopicTree[Subscribers], found: _Found
) -> Queued | None:
    matching = subscribers.filters_for(found.heading.topic)
    own = [{session: one[session]} for one in matching if session in one]
    return _matches(own, found).get(session)


def _matches(matching: list[Subscribers], found: _Found) -> dict[MqttSession, Queued]:
    """Return one copy per session, with the highest QoS of its matching subscriptions."""
    heading, ordinal, copies = found.heading, found.ordinal, dict[MqttSession, Queued]()
    publisher, qos, retain = heading.session if found.is_local else 0, heading.qos, heading.retain
    for of_filter in matching:
        for session, one in of_filter.items():
            if ordinal < one.first_ordinal or (one.no_local and session.id == publisher):
                continue
            identifiers = one.identifier.to_bytes(4) if one.identifier else b""
            copy = Queued(
                session.id, ordinal, min(qos, one.qos), retain and one.keeps_retain, identifiers
            )
            if (other := copies.get(session)) is not None:
                copy = copy._replace(
                    qos=max(copy.qos, other.qos),
                    retain=copy.retain or other.retain,
                    identifiers=other.identifiers + identifiers,
                )
            copies[session] = copy
    return copies
