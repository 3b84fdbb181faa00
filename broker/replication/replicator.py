"""Keeps one peer up to date with a topic: owns the peer's cursor, and replaces links that fail."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from broker.replication.cursor_changes import CursorChanges
from broker.replication.link import TopicShape
from broker.replication.replica import Replica
from broker.replication.routes import Route
from broker.replication.selection import Selection
from broker.replication.sender import Flight, Sender
from broker.schedule.core import NOTHING
from broker.schedule.records import decode_schedule_record
from broker.state.origin_map import key_after, key_of
from broker.state.replication_records import PeerCursor, Progress
from broker.traffic import TrafficCounter
from magnetar.admin.topic_values import ReplicationStats
from magnetar.entry import ScheduleMark
from magnetar.errors import MagnetarError
from magnetar.links.backoff import Backoff
from magnetar.topic import TopicName
from magnetar.wire import broker_pb2 as pb
from metadata.partitioned_topics import PartitionedTopicRecord
from tenants.policies import ReplicationStart

SCANNED_AT_ONCE: Final = 1_000

_log = logging.getLogger(__name__)


class Replicator:
    """Runs from its creation until `stop`."""

    def __init__(self, replica: Replica, route: Route) -> None:
        self._replica = replica
        self._route = route
        self._peer = route.peer
        self._selection = Selection(replica, route)
        self.changes = CursorChanges(replica)
        self.traffic = TrafficCounter(replica.clock.monotonic_s())
        self.sender: Sender | None = None
        self._backoff = Backoff(replica.site.random, most_s=replica.limits.retry_most_s)
        self._problem = ""
        self._oldest_ms = 0
        """No message of the backlog was stored before this time; 0: not known."""
        self._dated: Progress | None = None
        self._scanned: ScheduleMark | None = NOTHING
        """The peer has the delayed messages up to this mark; None: all."""
        self._has_missed = False
        self._task = asyncio.get_running_loop().create_task(
            self._run(), name=f"replication to {route.peer}")

    @property
    def cursor(self) -> PeerCursor:
        return self._replica.state.cursors[self._peer]

    def stop(self) -> None:
        self._task.cancel()

    async def _run(self) -> None:
        try:  # what the peer has missed must not change once something was sent
            await self._replica.record_durably(self.cursor)
        except MagnetarError:
            return  # the topic is closing
        while True:
            await self._attempt()
            await self._replica.clock.sleep(self._backoff.next_s())

    async def _attempt(self) -> None:
        try:
            await self._connect_and_send()
        except Exception as error:
            if not self._problem:
                _log.warning(
                    "%s: replication to %s waits: %s", self._replica.topic.name, self._peer, error,
                    exc_info=not isinstance(error, MagnetarError))
            self._problem = f"cannot send to {self._peer}: {error}"

    async def _connect_and_send(self) -> None:
        replica, site = self._replica, self._replica.site
        self._advance(Progress(await replica.first_ordinal()))
        await self._survey()
        await self.look_for_missed()
        # A topic that was deleted at the peer comes back only for new messages.
        if not self.cursor.topic_created_ms or self.backlog_messages:
            await site.dialer.create_topic(self._peer, await self._shape())
        link, reply = await site.dialer.open(pb.OpenReplication(
            topic=replica.topic.name, sender=site.peers.own_name, receiver=self._peer,
            ring=self._route.ring))
        try:
            if reply.topic_created_ms != self.cursor.topic_created_ms:
                await self._meet(reply.topic_created_ms)
            self.sender = Sender(replica, self._route, self.changes, self._confirmed)
            await self.sender.run(link)
        finally:
            self.sender = None
            link.close()

    async def _meet(self, topic_created_ms: int) -> None:
        """If the peer's topic is not the one that confirmed, start as for a new peer (G3)."""
        first = await self._replica.first_ordinal()
        cursor = self.cursor
        if cursor.topic_created_ms:
            confirmed = cursor.confirmed
            if self._replica.topic.policies.replication_start is ReplicationStart.EARLIEST:
                confirmed = confirmed._replace(ordinal=first)
            missed = ((0, key_after(confirmed.record)),)
            cursor = replace(cursor, confirmed=confirmed, missed=missed)
            self.changes, self._scanned = CursorChanges(self._replica), NOTHING
        await self._replica.record_durably(replace(cursor, topic_created_ms=topic_created_ms))

    async def _shape(self) -> TopicShape:
        base = TopicName.parse(self._replica.topic.name).base
        record = await self._replica.site.topic_record(base)
        partitions = record.partitions if isinstance(record, PartitionedTopicRecord) else 0
        return TopicShape(base.full, partitions, dict(record.properties))

    def _confirmed(self, flight: Flight) -> None:
        for on_confirmed in flight.on_confirmed:
            on_confirmed()
        self._advance(flight.end)
        self.traffic.count(flight.messages, flight.size_bytes)
        self._replica.topic.meters.replicated.count(flight.messages, flight.size_bytes)
        caught_up = flight.end == self._replica.end
        self._oldest_ms = 0 if caught_up else flight.oldest_ms or self._oldest_ms
        if self._problem and (flight.messages or caught_up):
            _log.info("%s: replication to %s continues", self._replica.topic.name, self._peer)
            self._problem = ""
            self._backoff.reset()

    def _advance(self, to: Progress) -> None:
        cursor = self.cursor
        self._replica.state.apply(replace(cursor, confirmed=cursor.confirmed.furthest(to)))
        self._replica.topic.peer_advanced()

    def give_up_below(self, ordinal: int) -> None:
        """Never send the messages below this ordinal."""
        dropped = sum(end - first for first, end in self._backlog(ordinal))
        self._advance(Progress(ordinal))
        if dropped:
            self._replica.record(
                replace(self.cursor, dropped_messages=self.cursor.dropped_messages + dropped))

    # --- the backlog

    def _backlog(self, end: int) -> Iterator[tuple[int, int]]:
        """The ranges of unconfirmed ordinals below `end` that may be for this peer."""
        first, origins = self.cursor.confirmed.ordinal, self._replica.state.log
        if first < min(origins.first, end):
            yield first, min(origins.first, end)
        for run in origins.between(first, end):
            if self._selection.may_want(run):
                yield run.first, run.end

    def _logged_messages(self) -> int:
        return sum(end - first for first, end in self._backlog(self._replica.log.end_ordinal))

    def _delayed_messages(self) -> int:
        """Cancellations, which take no number, count as one."""
        confirmed, end = self.cursor.confirmed, self._replica.end
        return max(end.sequence - confirmed.sequence, 1) if confirmed.record < end.record else 0

    @property
    def backlog_messages(self) -> int:
        return self._logged_messages() + self._delayed_messages()

    def something_stored(self) -> None:
        self._oldest_ms = self._oldest_ms or self._replica.clock.wall_ms()
        if self.sender is not None:
            self.sender.wake()

    async def _survey(self) -> None:
        """Pass what is not for the peer, and read the age of the backlog."""
        log = self._replica.log
        wanted = next((first for first, _ in self._backlog(log.end_ordinal)), log.end_ordinal)
        self._advance(Progress(wanted))
        confirmed = self.cursor.confirmed
        if confirmed != self._dated:
            entry = await log.next_readable(await log.before_ordinal(confirmed.ordinal))
            records = await log.managed.schedule.read_after(confirmed.record, 1, 1)
            times_ms = [decode_schedule_record(one.body).head.append_time_ms for one in records]
            times_ms += [entry.append_time_ms] if entry else []
            self._oldest_ms = min(times_ms, default=0)
            self._dated = confirmed if times_ms else None

    async def look_for_missed(self) -> None:
        """Find out whether a delayed message waits that the peer's schedule does not have."""
        while self.cursor.missed and self._scanned is not None:
            page = await self._replica.topic.schedule.waiting(
                self._scanned, SCANNED_AT_ONCE, lambda _mark, due: key_of(due.name))
            self._has_missed = any(self._selection.was_missed(key) for _, key in page)
            if self._has_missed:
                return
            self._scanned = page[-1][0] if page else None

    def stats(self) -> ReplicationStats:
        log, clock, sender = self._replica.log, self._replica.clock, self.sender
        first, logged = self.cursor.confirmed.ordinal, self._logged_messages()
        messages, lags = logged + self._delayed_messages(), self.changes.lags()
        age_ms = clock.wall_ms() - self._oldest_ms if messages and self._oldest_ms else 0
        waiting = sender.waiting if sender else self._problem or f"connecting to {self._peer}"
        if self._has_missed and not waiting:
            waiting = f"delayed messages from before {self._peer} was added are sent only when due"
        return ReplicationStats(
            self._peer, connected=sender is not None, backlog_messages=messages,
            backlog_bytes=log.index.bytes_from(first) * logged // max(log.end_ordinal - first, 1),
            backlog_seconds=max(age_ms, 0) / 1000,
            pending_acknowledgements=sum(one.pending_acknowledgements for one in lags),
            subscriptions=lags, waiting=waiting or self.changes.problem,
            outgoing=self.traffic.read(clock.monotonic_s()),
            dropped_messages=self.cursor.dropped_messages)
