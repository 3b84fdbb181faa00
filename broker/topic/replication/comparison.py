"""Finds the messages that a peer cluster lacks, and rewinds its replication cursor (G9).

The messages are then sent again. Rewinding too far is harmless, because the peer discards
duplicates.
"""

import logging
from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from functools import partial

from broker.topic.replication.holdings import Holdings
from broker.topic.replication.replica import Replica
from broker.topic.replication.routes import ReplicationRoute
from broker.topic.replication.suppliers import Suppliers
from broker.topic.state.origin_map import (
    HERE,
    OriginLedger,
    OriginMap,
    OriginRun,
    cluster_of,
    created_ms_of,
    key_after,
)
from broker.topic.state.replication_records import PeerCheck, PeerCursor, TopicPosition
from broker.topic.state.replication_state import Watermarks
from magnetar.wire import broker_pb2 as pb
from tenants.policies import ReplicationStart

_log = logging.getLogger(__name__)


class PeerComparison:
    """Compares the local topic with a peer cluster's copy, to find the messages that the peer
    lacks.

    The peer sends a summary of its messages when a replication link opens. Create this object
    before opening the link. Otherwise, messages stored in between would look as if the peer had
    lost them.

    `departed` are the clusters that have stopped sending since the last comparison with this peer.
    """

    def __init__(
        self,
        replica: Replica,
        route: ReplicationRoute,
        suppliers: Suppliers,
        departed: Collection[str],
    ) -> None:
        self._replica = replica
        self._route = route
        self._suppliers = suppliers
        self._departed = departed
        self._end = replica.end

    def cursor_after(self, reply: pb.ReplicateReply, first_kept: int) -> PeerCursor:
        """Return the peer's replication cursor, rewound if `reply` shows that the peer lacks
        messages.

        `first_kept` is the offset of the oldest message that the local topic still retains.
        """
        before = self._replica.state.cursors[self._route.peer]
        cursor = replace(before, topic_created_ms=reply.topic_created_ms)
        is_recreated = before.topic_created_ms not in (0, reply.topic_created_ms)
        if is_recreated:  # a new peer (G3)
            missed = ((0, key_after(before.confirmed.record)),)
            ordinal = first_kept if self._from_earliest else before.confirmed.ordinal
            cursor = replace(
                cursor, confirmed=before.confirmed._replace(ordinal=ordinal), missed=missed
            )
        check, ended_ms = before.check, reply.holdings.deleted_created_ms
        was_deleted = is_recreated and ended_ms >= before.topic_created_ms
        if check is None or was_deleted:
            skips = before.dropped_messages or not self._from_earliest
            # Earlier releases left no mark when they deleted a topic.
            check = PeerCheck(
                cursor.confirmed.ordinal if skips else 0, max(before.topic_created_ms - 1, 0)
            )
        if before.check is None or is_recreated:
            check = replace(check, counted_below=first_kept)
        ended_ms = max(ended_ms, check.ended_ms)
        check = replace(
            check,
            ended_ms=ended_ms,
            origins=tuple(origin for origin in check.origins if self._must_relay(origin, ended_ms)),
        )
        held = Holdings(self._replica, reply.holdings)
        if before.check is None:
            check = replace(
                check,
                sent=tuple(one for one in held.watermarks if self._route.carries(one[0].origin)),
            )
        cursor = self._refilled(cursor, check, held, first_kept, is_first=before.check is None)
        if not reply.holdings.skipped:
            return cursor
        exact = Holdings(self._replica, reply.holdings, with_skipped=True)
        return self._with_skipped(cursor, exact, first_kept, relayed=check.origins)

    def ids_went_back(self, reply: pb.ReplicateReply) -> bool:
        """Return whether the peer has seen higher ledger ids from this topic than those now in use.

        The peer could then mistake new messages for duplicates. This happens if this cluster was
        restored from a backup and its clock also moved backwards (G8).
        """
        state, record = self._replica.state, self._replica.log.managed.record
        own = {state.own_ledger(one.ledger_id) for one in record.ledgers}
        own |= {state.own_ledger(one, scheduled=True) for one in record.schedule_ledgers}
        last = state.offsets[-1]
        own.add(state.own_ledger(max(record.last_ledger_id + 1, last.first_log_ledger)))
        own.add(
            state.own_ledger(
                max(self._end.record.ledger_id + 1, last.first_schedule_ledger), scheduled=True
            )
        )
        return Holdings(self._replica, reply.holdings).is_ahead_of(own)

    @property
    def _from_earliest(self) -> bool:
        return self._replica.topic.policies.replication_start is ReplicationStart.EARLIEST

    def _must_relay(self, origin: str, ended_ms: int) -> bool:
        """Return whether this cluster must, as an exception, send the peer the messages from
        `origin`.

        `origin` names the topic where the messages were first published. The exception applies if
        the peer cannot get them in the normal way, for example because their cluster no longer
        replicates.

        The peer also gets its own lost messages back, unless it deleted their topic on purpose.
        `ended_ms` is the creation time of the last topic that the peer deleted on purpose.
        """
        if cluster_of(origin) == self._route.peer:
            return created_ms_of(origin) > ended_ms
        return is_unsupplied(origin, self._route, self._suppliers)

    def _refilled(
        self,
        cursor: PeerCursor,
        check: PeerCheck,
        held: Holdings,
        first_kept: int,
        *,
        is_first: bool,
    ) -> PeerCursor:
        """Return the cursor, rewound so that the messages that the peer lacks are sent again.

        Those that this topic no longer retains count as dropped. `is_first` means that the two
        topics have not been compared before.
        """
        state = self._replica.state
        # Messages that were not meant for the peer are absent too, so absence alone proves nothing.
        lost = [ledger for ledger, end in check.sent if not held.reaches(ledger, end)]
        lacking = partial(
            self._lacking, held=held, ended_ms=check.ended_ms, checks_all=bool(lost) or is_first
        )
        logged = lacking(
            state.log, start=check.start, confirmed=cursor.confirmed.ordinal, end=self._end.ordinal
        )
        delayed = lacking(
            state.schedule,
            start=0,
            confirmed=key_after(cursor.confirmed.record),
            end=key_after(self._end.record),
        )
        kept = [run.within(first_kept, run.end) for run in logged if run.end > first_kept]
        deleted = (run.within(check.counted_below, first_kept) for run in logged)
        unmapped = [] if is_first else [*self._forgotten_and_lacking(check, held)]
        gone = sum(run.length for run in unmapped)
        if not is_first:
            newest = held.watermarks
            gone += sum(
                max(self._once_held(run, check), self._never_sent(run, check, newest))
                for run in deleted
            )
        if lost or gone:
            _log.warning(
                "%s: %s lacks messages, perhaps after a restore or the loss of a cluster; %d are"
                " sent again, %d are no longer stored here",
                self._replica.topic.name,
                self._route.peer,
                sum(run.length for run in kept),
                gone,
            )
        check = replace(
            check,
            counted_below=first_kept if gone else check.counted_below,
            sent=_still_held(check, held, lost),
            origins=self._origins_to_relay(check, unmapped),
        )
        cursor = replace(cursor, dropped_messages=cursor.dropped_messages + gone)
        return self._rewound(cursor, check, kept, delayed)

    def _with_skipped(
        self, cursor: PeerCursor, exact: Holdings, first_kept: int, *, relayed: Collection[str]
    ) -> PeerCursor:
        """Return the cursor, rewound to messages that another peer's relay may have overtaken.

        Most of them were not meant for the peer, so this happens only when a relay begins.
        """
        state, check = self._replica.state, cursor.check
        assert check is not None

        def skipped(origins: OriginMap, first: int, end: int) -> list[OriginRun]:
            return [
                part
                for run in origins.between(first, end)
                if run.ledger.origin not in relayed
                and is_unsupplied(run.ledger.origin, self._route, self._suppliers)
                for part in exact.lacking(run)
            ]

        logged = skipped(state.log, max(first_kept, check.start), self._end.ordinal)
        delayed = skipped(state.schedule, 0, key_after(self._end.record))
        return self._rewound(cursor, check, logged, delayed)

    def _rewound(
        self,
        cursor: PeerCursor,
        check: PeerCheck,
        logged: list[OriginRun],
        delayed: list[OriginRun],
    ) -> PeerCursor:
        """Return the cursor with which these ranges of the log and the schedule are sent."""
        check = replace(check, origins=self._origins_to_relay(check, [*logged, *delayed]))
        if logged:
            check = replace(check, refill_below=self._replica.end.ordinal)
        ordinal = min([cursor.confirmed.ordinal, *(run.first for run in logged)])
        return replace(
            cursor,
            confirmed=TopicPosition(ordinal, *cursor.confirmed[1:]),
            check=check,
            missed=_joined([*cursor.missed, *((run.first, run.end) for run in delayed)]),
        )

    def _lacking(
        self,
        origins: OriginMap,
        *,
        held: Holdings,
        ended_ms: int,
        checks_all: bool,
        start: int,
        confirmed: int,
        end: int,
    ) -> list[OriginRun]:
        """Return the ranges of the log or the schedule that the peer should have, but lacks.

        Replication to the peer began at `start`, and its cursor is at `confirmed`. Unless
        `checks_all` is set, a ledger on the normal route is checked only if the peer reports holes.
        """
        found: list[OriginRun] = []
        for run in origins.between(0, end):
            origin = run.ledger.origin
            if self._must_relay(origin, ended_ms):
                part = run if cluster_of(origin) == self._route.peer else run.within(start, run.end)
            elif self._route.carries(origin) and (checks_all or held.has_holes(run.ledger)):
                # The cursor does not send a fired message, even one that it has not passed.
                is_fired = run.ledger.scheduled and origins is self._replica.state.log
                part = run.within(start, end if is_fired else confirmed)
            else:
                continue
            found += held.lacking(part)
        return found

    def _origins_to_relay(self, check: PeerCheck, lacking: Iterable[OriginRun]) -> tuple[str, ...]:
        """Return `check.origins`, plus the origins in `lacking` that the route does not carry."""
        origins = {run.ledger.origin for run in lacking}
        relayed = {origin for origin in origins if not self._route.carries(origin)}
        return tuple(sorted(relayed.union(check.origins)))

    def _once_held(self, run: OriginRun, check: PeerCheck) -> int:
        """Return how many messages in the range `run` the peer is known to have stored at some
        time.

        A message counts if it was published in the peer cluster, or if the peer confirmed receiving
        it.
        """
        if run.length <= 0:
            return 0
        if cluster_of(run.ledger.origin) == self._route.peer:
            return run.length
        return Watermarks(check.sent).passed(run.ledger, run.number, run.length)

    def _never_sent(self, run: OriginRun, check: PeerCheck, newest: Watermarks) -> int:
        """Return how many messages in the range `run` their cluster has left without sending.

        That cluster has sent in order, so a message before the peer's `newest` was not meant for
        the peer. Nor was one that this cluster has passed since it began to relay the origin.
        """
        origin = run.ledger.origin
        is_new = origin not in check.origins or cluster_of(origin) in self._departed
        if run.length <= 0 or not (is_new and is_unsupplied(origin, self._route, self._suppliers)):
            return 0
        return run.length - newest.passed(run.ledger, run.number, run.length)

    def _forgotten_and_lacking(self, check: PeerCheck, held: Holdings) -> Iterator[OriginRun]:
        """Yield messages to relay that the origin map has forgotten, and that the peer lacks.

        Only the last one of an origin is known, unless the peer has a part of the same ledger.
        """
        state = self._replica.state
        for ledger, end in state.forgotten:
            last = OriginRun(0, 1, ledger, end - 1)
            newest = dict(held.newest(ledger))
            if (
                ledger.origin not in check.origins
                and (newest or not (check.start or check.counted_below))  # or the peer is newer
                and self._never_sent(last, check, Watermarks(newest.items()))
                and not state.listed(ledger, last.number, 1)
                and not state.cancelled.has(ledger, last.number)
            ):
                first = last.number if ledger.scheduled else newest.get(ledger, last.number)
                yield OriginRun(0, end - first, ledger, first)


def is_unsupplied(origin: str, route: ReplicationRoute, suppliers: Suppliers) -> bool:
    """Return whether no cluster sends a third cluster's messages to the peer in the normal way."""
    cluster = cluster_of(origin)
    return not (route.carries(origin) or cluster in (HERE, route.peer) or cluster in suppliers)


def _still_held(
    check: PeerCheck, held: Holdings, lost: Collection[OriginLedger]
) -> tuple[tuple[OriginLedger, int], ...]:
    """Return `check.sent`, with each lost ledger's watermark moved back to what the peer has."""
    watermarks: list[tuple[OriginLedger, int]] = []
    for ledger, end in check.sent:
        watermarks += held.newest(ledger) if ledger in lost else [(ledger, end)]
    return tuple(watermarks)


def _joined(ranges: Iterable[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    joined: list[tuple[int, int]] = []
    for first, end in sorted(ranges):
        if joined and first <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(joined[-1][1], end)
        else:
            joined.append((first, end))
    return tuple(joined)
