"""Answers a peer's comparison of values, and stores those that this cluster lacks (G11, G12)."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from broker.topic.log.stored_entry import StoredEntry
from broker.topic.replication.group_cursor import GroupCursor
from broker.topic.replication.holdings import Holdings
from broker.topic.replication.layout_order import named_versions
from broker.topic.replication.paced_link import JoiningLink
from broker.topic.replication.receiver import MAX_NUMBER, MAX_ORIGIN_BYTES, replicate_request
from broker.topic.replication.replica import Replica
from broker.topic.replication.schema_versions import ReceivedSchemas
from broker.topic.replication.selection import cut
from broker.topic.replication.value_choice import Choice, ValueHistory, choose
from broker.topic.replication.value_link import AnsweringLink, store_value
from broker.topic.replication.value_table import (
    ALL_KEYS,
    CompactedKind,
    Value,
    ValueTable,
    contents_of,
    place_of,
)
from broker.topic.state.cursor import full_mask
from broker.topic.state.origin_map import HERE, OriginLedger, OriginRun, cluster_of, created_ms_of
from broker.topic.state.replication_records import TRUNCATED, ValuesCompared
from broker.topic.state.replication_state import VALUE, Copied
from magnetar.entry import Formats, Origin, Prefix, check, encode_prefix
from magnetar.errors import ConnectionFailed, InvalidFrame
from magnetar.wire import broker_pb2 as pb
from tenants.clusters import peer_of

ARRIVAL_WAIT_HEARTBEATS: Final = 2
"""How long a comparison waits for the messages that third clusters are sending here."""


class ValueReceiver:
    """Serves one comparison. `on_change` is called if this cluster's peers may now lack a value."""

    def __init__(
        self, replica: Replica, opening: pb.OpenReplication, on_change: Callable[[], None]
    ) -> None:
        self._replica = replica
        self._sender = opening.sender
        self._begin = opening.values
        self._on_change = on_change
        self._schemas = ReceivedSchemas(replica)
        self._peer_holdings = Holdings(replica, opening.values.holdings)
        self._marks = replica.log.layout_marks
        self._others = set() if opening.ring else {*replica.topic.policies.clusters}
        """The clusters whose messages may be on another way here."""
        self._others -= {opening.sender, replica.site.peers.own_name}
        self._table = ValueTable(replica, 0, 0)
        self._wanted: dict[bytes, tuple[bool, bool]] = {}
        """For each key, whether subscriptions have had its message, and whether it replaces one."""
        self._start = self._deleted_created_ms = 0
        self._earlier: ValuesCompared | None = None
        self._complete_below = MAX_NUMBER
        self._result = pb.ValuesReply()
        self._has_waited = False

    async def serve(self, link: JoiningLink) -> None:
        """Answer requests until the last one. Raises the error that ends the stream earlier."""
        replica = self._replica
        versions = named_versions(replica, self._marks[-1]) if self._marks else {}
        reply = pb.ReplicateReply(
            entry_formats=Formats.ALL,
            values=pb.ValuesReply(layout_versions=versions),
            accepts_parts=True,
        )
        await link.write(reply.SerializeToString())
        turns = AnsweringLink(link, replica)
        await turns.run(self._answer_all(turns))

    async def _answer_all(self, link: AnsweringLink) -> None:
        request = replicate_request(await link.read())
        await self._prepare()
        async with self._replica.site.receiving_values:
            while True:
                peer_of(self._replica.site.peers.record, self._sender)
                reply = pb.ReplicateReply(values=await self._answer(request))
                await link.write(reply.SerializeToString())
                if request.values.is_last:
                    return
                request = replicate_request(await link.read())

    async def _prepare(self) -> None:
        replica, begin = self._replica, self._begin
        self._deleted_created_ms = (await replica.site.deletion_mark(replica.topic.name)).created_ms
        earlier = replica.state.compared.get(begin.origin)
        was_truncated = earlier is not None and earlier.start == TRUNCATED
        if not (replica.is_compacted or was_truncated or replica.topic.compactor.follows_retention):
            earlier = None  # the policy was removed before the first compaction
        # A truncation ends compaction here, until the peer too has begun anew.
        if earlier is None or earlier.peer_start != begin.start:
            was_compacted = replica.is_compacted
            await self._keep_values()
            if earlier and not (was_compacted and earlier.start == await replica.values_start()):
                earlier = None
        self._start, self._earlier = await replica.values_start(), earlier
        await self._wait_for(
            lambda: begin.before_resize or not any(map(self._is_behind, self._others))
        )

    async def _wait_for(self, has_arrived: Callable[[], bool]) -> None:
        """Give the links a few heartbeats to bring something that the replica records."""
        with suppress(TimeoutError):
            async with asyncio.timeout(ARRIVAL_WAIT_HEARTBEATS * self._replica.limits.heartbeat_s):
                while not has_arrived():
                    await self._replica.recorded.wait()

    async def _keep_values(self) -> None:
        """Make this a compacted topic, which is possible once it has a message."""
        replica = self._replica
        # A policy alone may be removed, while the sender would stay compacted.
        needs_run = self._begin.was_compacted and replica.log.compacted_run is None
        if (needs_run or not replica.is_compacted) and replica.log.managed.entries:
            await replica.topic.compactor.request()

    def _is_behind(self, cluster: str) -> bool:
        return self._replica.state.complete_until_ms.get(cluster, 0) < self._begin.last_append_ms

    async def _check_start(self) -> None:
        if (start := await self._replica.values_start()) != self._start:
            if not self._replica.topic.compactor.follows_retention:
                raise ConnectionFailed("messages were deleted during the comparison")
            self._start = start

    async def _answer(self, request: pb.ReplicateRequest) -> pb.ValuesReply:
        step = request.values
        if self._earlier is None:
            await self._keep_values()
        await self._check_start()
        if step.is_last:
            return await self._finish()
        if step.keys_end:
            if not step.first_key < step.keys_end <= ALL_KEYS:
                raise InvalidFrame(f"invalid range of keys: {step.first_key} to {step.keys_end}")
            self._table = ValueTable(self._replica, step.first_key, step.keys_end)
            self._wanted.clear()
            await self._table.fill(self._replica.log.stable_ordinal)
            return pb.ValuesReply(keys_end=self._table.high)
        await self._schemas.renumber(request)
        if request.copies and not self._has_waited:
            # A subscription that came after the values would get those that it has acknowledged.
            self._has_waited, names = True, {*request.copies[0].acknowledged}
            await self._wait_for(lambda: names <= self._replica.state.shared.keys())
        await self._table.catch_up()
        if self._replica.log.layout_marks != self._marks:
            raise ConnectionFailed("the topic was resized during the comparison")
        if request.copies:
            await self._store_all(request)
        reply = pb.ValuesReply()
        for offer in step.offers:
            self._consider(offer, reply)
        return reply

    # --- offers

    def _consider(self, offer: pb.OfferedValue, reply: pb.ValuesReply) -> None:
        """Decide about an offered value, and add its key to `reply` if it is wanted or deleted."""
        table = self._table
        if not table.low <= place_of(offer.key) < table.high:
            raise InvalidFrame("invalid offer of a value: its key is outside the agreed range")
        ids = offer.origin, offer.ledger_id, offer.number
        offered = Value(offer.ordinal, offer.digest, offer.publish_time_ms, *ids, offer.kind)
        own = table.get(offer.key)
        if own is not None and own.digest == offered.digest:
            self._replica.replaced.pop((self._sender, offer.key), None)
            return
        history = self._history(offer, offered, own)
        choice = choose(offered, own, history, is_resized=self._begin.is_resized)
        if choice is Choice.SAME:
            return
        if choice is Choice.KEEP:
            assert own is not None
            may_have_own = history.peer_had_own or own.kind & CompactedKind.DELAYED
            is_news = history.had_delayed and may_have_own and self._note_replaced(offer)
            if history.peer_had_own or is_news:  # the link will not bring the peer the newer value
                self._on_change()
        elif offer.key in table.changed:
            self._postpone(offered)
        elif choice is Choice.DELETED and self._has_missed_messages():
            reply.deleted.append(offer.key)
        elif choice is not Choice.TAKE or offer.is_held_back or self._is_of_deleted_topic(offered):
            self._result.missing += 1
            self._lacks(offered)
        elif self._want(offer.key, offered, history, replaces=own is not None):
            reply.wanted.append(offer.key)
        else:
            self._postpone(offered)

    def _want(self, key: bytes, offered: Value, history: ValueHistory, *, replaces: bool) -> bool:
        """Note that a value is wanted, or return False if it must wait for a later comparison.

        It waits if too many values are wanted, or if it may still arrive from a third cluster.
        """
        cluster = cluster_of(offered.origin)
        may_arrive = (
            not history.had_offered and cluster in self._others and self._is_behind(cluster)
        )
        is_full = len(self._wanted) >= self._table.max_keys
        if is_full or (may_arrive and not self._begin.before_resize):
            return False
        is_delivered = (
            history.had_offered or may_arrive or bool(offered.kind & CompactedKind.DELAYED)
        )
        self._wanted[key] = is_delivered, replaces
        return True

    def _note_replaced(self, offer: pb.OfferedValue) -> bool:
        """Remember that a delayed message was stored here, and return whether that is new.

        The peer cannot tell that from the holdings, which include the schedule.
        """
        replaced, name = self._replica.replaced, (self._sender, offer.key)
        if not offer.HasField("scheduled") or replaced.get(name) == offer.digest:
            return False
        replaced[name] = offer.digest
        if len(replaced) > self._table.max_keys:
            del replaced[next(iter(replaced))]
            self._result.postponed += 1
        return True

    def _postpone(self, offered: Value) -> None:
        self._result.postponed += 1
        self._lacks(offered)

    def _lacks(self, offered: Value) -> None:
        self._complete_below = min(self._complete_below, offered.ordinal)

    def _ledger_of(self, value: Value) -> OriginLedger:
        is_own = value.origin == self._replica.origin
        return OriginLedger(HERE if is_own else value.origin, value.ledger_id)

    def _history(self, offer: pb.OfferedValue, offered: Value, own: Value | None) -> ValueHistory:
        """Return what is known about the past of an offered value, and of the local value."""
        state = self._replica.state
        ledger = self._ledger_of(offered)
        scheduled = offer.scheduled
        runs = state.log.find(self._replica.ledger_of(scheduled), scheduled.number, 1)
        fired = next(runs, None) if scheduled.scheduled else None
        stored = fired or next(state.log.find(ledger, offered.number, 1), None)
        had = bool(fired or state.had(ledger, offered.number, 1)) or (
            ledger.origin == HERE and offered.number < state.log.first
        )
        peer_fired_own = own is not None and own.digest == offer.replaces
        peer_had_own = peer_fired_own or (
            own is not None
            and not (fired and own.kind & CompactedKind.DELAYED)
            and self._peer_holdings.reaches(self._ledger_of(own), own.number + 1)
        )
        return ValueHistory(
            had_offered=had,
            peer_had_own=peer_had_own,
            was_kept=self._was_kept(offered, stored),
            was_compared=self._was_compared(offered, stored, had_offered=had),
            may_expire=self._replica.topic.compactor.follows_retention,
            had_delayed=fired is not None or peer_fired_own,
        )

    def _was_kept(self, offered: Value, stored: OriginRun | None) -> bool:
        """Return `ValueHistory.was_kept`. `stored` is the message's local place, if known."""
        if not self._replica.is_compacted:
            return False
        if stored is not None and stored.first >= self._start:
            return True
        earlier = self._earlier
        return (
            earlier is not None and offered.ordinal < earlier.below and earlier.start == self._start
        )

    def _was_compared(self, offered: Value, stored: OriginRun | None, *, had_offered: bool) -> bool:
        """Return whether an earlier comparison would have brought a missing value."""
        if (earlier := self._earlier) is None:
            return False
        if offered.ordinal < earlier.below:
            return True
        log = self._replica.state.log
        is_before_start = (stored.first < self._start) if stored else log.first <= self._start
        # Retention has deleted such a message before compaction began.
        was_trimmed = earlier.start == self._start and is_before_start
        return had_offered and not was_trimmed and not offered.kind & CompactedKind.RELAYED

    def _has_missed_messages(self) -> bool:
        """Return whether the peer may lack a tombstone because it was deleted here too early."""
        cursor = self._replica.state.cursors.get(self._sender)
        if cursor is None or not cursor.active or cursor.check is None:
            return False
        return bool(cursor.dropped_messages or cursor.check.counted_below)

    def _is_of_deleted_topic(self, offered: Value) -> bool:
        is_own = cluster_of(offered.origin) == self._replica.site.peers.own_name
        return is_own and created_ms_of(offered.origin) <= self._deleted_created_ms

    # --- values

    async def _store_all(self, request: pb.ReplicateRequest) -> None:
        appends = [append for copy in request.copies for append in self._store(copy)]
        if appends:
            self._on_change()
            await asyncio.gather(*appends)
            self._replica.topic.refuse_if_closing()
            if self._earlier is None:
                await self._keep_values()
            for subscription in list(self._replica.ledger.subscriptions.values()):
                await subscription.flushed()

    def _store(self, copy: pb.Copy) -> list[asyncio.Future[None]]:
        header = check(copy.batch)
        if (
            header.delayed
            or cluster_of(copy.origin) == HERE
            or len(copy.origin.encode()) > MAX_ORIGIN_BYTES
            or copy.number > MAX_NUMBER
        ):
            raise InvalidFrame(
                f"invalid replicated value: origin topic {copy.origin!r}, message number"
                f" {copy.number}"
            )
        entry = StoredEntry(0, 0, 0, header.count, 0, encode_prefix(Prefix(0, 0, 0)) + copy.batch)
        taken = delivered = replacing = 0
        for index, key, *_ in contents_of(entry):
            if key in self._table.changed:
                self._result.postponed += 1
                self._complete_below = 0
            elif (wanted := self._wanted.get(key)) is not None:
                taken |= 1 << index
                delivered |= wanted[0] << index
                replacing |= wanted[1] << index
        masks = {}
        for cursor in self._replica.cursors():
            name = cursor.name
            is_shared = name in self._replica.state.shared and self._replica.lists(self._sender)
            at_peer = copy.acknowledged.get(name, b"") if is_shared else b""
            masks[name] = int.from_bytes(at_peer, "little")
            if not isinstance(cursor, GroupCursor):  # retention does not wait for a group
                masks[name] |= delivered
            if isinstance(cursor, GroupCursor) or cursor.reads_compacted:
                masks[name] &= ~replacing  # its consumer still has the replaced value
        is_whole = taken == full_mask(header.count)
        appends = []
        for index, batch in [(0, copy.batch)] if is_whole else cut(copy.batch, taken):
            copied = Copied(Origin(copy.origin, copy.ledger_id, VALUE), copy.number + index)
            own = full_mask(check(batch).count)
            acknowledged = {name: mask >> index & own for name, mask in masks.items()}
            appends.append(store_value(self._replica, self._table, batch, copied, acknowledged))
        return appends

    async def _finish(self) -> pb.ValuesReply:
        replica, begin, earlier = self._replica, self._begin, self._earlier
        if not self._result.missing:
            await self._keep_values()  # after a truncation
        # A request alone comes to nothing if retention was just deleting the log.
        await replica.topic.compactor.until_first_run()
        await self._check_start()
        self._result.is_compacted = replica.is_compacted
        if begin.before_resize or (earlier is None and not replica.is_compacted):
            return self._result
        below = min(begin.end, self._complete_below)
        await replica.record_durably(
            ValuesCompared(begin.origin, begin.start, self._start, below)
            if earlier is None
            else ValuesCompared(begin.origin, begin.start, earlier.start, max(below, earlier.below))
        )
        if earlier is None:
            self._result.repeat_at_ms = replica.clock.wall_ms() if self._start else 0
            self._on_change()  # the peer's log may have brought values that it has deleted since
        return self._result
