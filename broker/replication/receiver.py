"""Stores what peers send to a topic, and confirms each frame once all of it is durable (G1, G3).

Copies pass neither the producers' door nor their rates and quota: the origin has accepted them, and
the acknowledgements that would shrink a backlog travel behind them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import cached_property
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from broker.log.stored_entry import StoredEntry
from broker.publishing.delayed_intake import delivery_times
from broker.replication.link import Link
from broker.replication.replica import Replica, until_first_ends
from broker.replication.shared_subscriptions import SharedSubscriptions
from broker.state.origin_map import HERE, OriginLedger, cluster_of, place_of
from broker.state.replication_records import Received
from broker.state.replication_state import Copied, Watermarks
from broker.traffic import TrafficCounter
from ledger.position import Position
from magnetar.concurrency.waiters import Waiters
from magnetar.entry import EntryView, Origin, SchedulePlace, check, select
from magnetar.errors import ConnectionFailed, InvalidFrame, MagnetarError
from magnetar.wire import broker_pb2 as pb
from tenants.clusters import peer_of

UNCONFIRMED_FRAMES: Final = 1_024
"""The link is not read while this many frames are being stored."""
MAX_NUMBER: Final = 1 << 62
MAX_ORIGIN_BYTES: Final = 255


class _Taken(NamedTuple):
    """A frame whose copies are durable once as many appends to log and schedule are."""

    frame: pb.ReplicateRequest
    entries: int
    records: int


class Receiver:
    """Serves the links of all peers to one topic."""

    def __init__(self, replica: Replica, subscriptions: SharedSubscriptions) -> None:
        self._replica = replica
        self._topic = replica.topic
        self._subscriptions = subscriptions
        self._appended = Watermarks()
        """Ahead of the state's watermarks by the copies in flight."""
        self._entries = self._stored_entries = 0
        self._records = self._stored_records = 0
        self._changed = Waiters()
        self.links: dict[str, asyncio.Event] = {}
        """For each connected peer, the event that ends its link."""

    async def serve(self, sender: str, link: Link) -> None:
        """Run until the link fails, the peer opens another, or the topic closes; then raise."""
        self._topic.refuse_if_closing()
        if sender in self.links:
            self.links[sender].set()
        ended = self.links[sender] = asyncio.Event()
        taken: asyncio.Queue[_Taken] = asyncio.Queue(UNCONFIRMED_FRAMES)
        created_ms = max(self._topic.log.managed.record.created_ms, 1)
        try:
            await link.write(pb.ReplicateReply(topic_created_ms=created_ms).SerializeToString())
            await until_first_ends(
                self._read(sender, link, taken), self._confirm(link, taken), self._end(ended))
        finally:
            if self.links.get(sender) is ended:
                del self.links[sender]

    @cached_property
    def traffic(self) -> TrafficCounter:
        return TrafficCounter(self._replica.clock.monotonic_s())

    def wake(self) -> None:
        """Call when there may be room for more copies."""
        self._changed.wake()

    def close(self) -> None:
        for ended in self.links.values():
            ended.set()

    async def _end(self, ended: asyncio.Event) -> None:
        await ended.wait()
        self._topic.refuse_if_closing()
        raise ConnectionFailed("a newer link from the same cluster replaced this one")

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self._changed.wait()

    def _has_room(self) -> bool:
        schedule = self._topic.schedule
        pending_bytes = self._topic.log.pending_bytes + schedule.pending_bytes
        return (
            pending_bytes <= self._replica.site.limits.pending_publish_bytes
            and not schedule.congested)

    async def _read(self, sender: str, link: Link, taken: asyncio.Queue[_Taken]) -> None:
        while True:
            frame = replicate_request(await link.read())
            peer_of(self._replica.site.peers.record, sender)
            await self._until(self._has_room)
            self._topic.refuse_if_closing()
            # First, so that no consumer here gets a message that arrives acknowledged.
            for update in frame.subscriptions:
                await self._subscriptions.apply(update)
            for copy in frame.copies:
                if copy.HasField("moved"):
                    await self._move(copy)
                else:
                    self._append(copy)
            if frame.cancelled:
                await self._topic.schedule.cancel(await self._places(frame.cancelled))
            await taken.put(_Taken(frame, self._entries, self._records))

    def _copied(self, copy: pb.Copy, skipped: int = 0) -> Copied:
        is_own = cluster_of(copy.origin) in (HERE, self._replica.site.peers.own_name)
        if is_own or len(copy.origin.encode()) > MAX_ORIGIN_BYTES or copy.number > MAX_NUMBER:
            raise InvalidFrame(f"a copy cannot have the origin id {copy.origin!r}, {copy.number}")
        return Copied(Origin(copy.origin, copy.ledger_id, copy.entry_id), copy.number + skipped)

    def _append(self, copy: pb.Copy) -> None:
        batch = copy.batch
        header = check(batch)
        ledger = OriginLedger(copy.origin, copy.ledger_id, header.delayed)
        known = max(
            self._replica.state.watermarks.passed(ledger, copy.number, header.count),
            self._appended.passed(ledger, copy.number, header.count))
        if known == header.count:
            return
        if known:  # the batch was cut differently the last time
            batch = select(EntryView(batch), range(known, header.count))
        copied = self._copied(copy, known)
        self._topic.refuse_if_closing()
        self._topic.publish_gate.check_copies()
        if header.delayed:
            self._topic.schedule.append(batch, delivery_times(batch), self._record_stored, copied)
            self._records += 1
        else:
            self._topic.log.append(batch, header.count - known, self._entry_stored, copied=copied)
            self._entries += 1
        self._appended.advance(ledger, copy.number + header.count)
        self.traffic.count(header.count - known, len(batch))
        self._topic.meters.copied.count(header.count - known, len(batch))

    def _entry_stored(self, result: StoredEntry | MagnetarError) -> None:
        if isinstance(result, MagnetarError):
            self._topic.fail(result)
            return
        self._stored_entries += 1
        self._topic.entry_stored(len(result.body))
        self._topic.something_stored()
        self.wake()

    def _record_stored(self, _position: Position) -> None:
        self._stored_records += 1
        self.wake()

    async def _move(self, copy: pb.Copy) -> None:
        ledger = OriginLedger(copy.origin, copy.ledger_id, scheduled=True)
        for place in await self._places([copy.moved]):
            if not self._replica.state.watermarks.passed(ledger, copy.number, 1):
                await self._topic.schedule.move(place, copy.deliver_at_ms, self._copied(copy))

    async def _places(self, spans: Iterable[pb.Span]) -> list[SchedulePlace]:
        """Where these delayed messages are here, once the batches before them are stored."""
        await self._until_stored(0, self._records)
        replica = self._replica
        return [
            place_of(run.first) for span in spans
            for run in replica.state.schedule.find(replica.ledger_of(span), span.number, 1)]

    async def _until_stored(self, entries: int, records: int) -> None:
        await self._until(
            lambda: self._stored_entries >= entries and self._stored_records >= records)

    async def _confirm(self, link: Link, taken: asyncio.Queue[_Taken]) -> None:
        confirmed = 0
        while True:
            frame, entries, records = await taken.get()
            await self._until_stored(entries, records)
            for update in frame.subscriptions:
                await self._subscriptions.complete(update)
            if frame.subscriptions or frame.complete_until_ms:
                times = tuple(sorted(frame.complete_until_ms.items()))
                await self._replica.record_durably(Received((), times))
            confirmed += 1
            await link.write(pb.ReplicateReply(confirmed_frames=confirmed).SerializeToString())


def replicate_request(frame: bytes) -> pb.ReplicateRequest:
    """Raises InvalidFrame."""
    try:
        request = pb.ReplicateRequest.FromString(frame)
    except DecodeError as error:
        raise InvalidFrame(f"invalid ReplicateRequest: {error}") from error
    for update in request.subscriptions:
        if not update.name or update.type not in pb.SubscriptionType.values():
            raise InvalidFrame(f"invalid subscription {update.name!r} of type {update.type}")
    return request
