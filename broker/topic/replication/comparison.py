"""Finds the messages that a peer cluster lacks, and rewinds its replication cursor (G9).

The messages are then sent again. Rewinding too far is harmless, because the peer discards
duplicates.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable
from dataclasses import replace

from broker.topic.replication.holdings import Holdings
from broker.topic.replication.replica import Replica
from broker.topic.replication.routes import Route
from broker.topic.state.origin_map import HERE, OriginMap, Run, cluster_of, created_ms_of, key_after
from broker.topic.state.replication_records import PeerCheck, PeerCursor, Progress
from broker.topic.state.replication_state import Watermarks
from magnetar.wire import broker_pb2 as pb
from tenants.policies import ReplicationStart

_log = logging.getLogger(__name__)


class Comparison:
    """Compares the local topic with a peer cluster's copy, to find the messages that the peer
    lacks.

    The peer sends a summary of its messages when a replication link opens. Create this object
    before opening the link. Otherwise, messages stored in between would look as if the peer had
    lost them.

    `senders` are the clusters that currently replicate to this topic.
    """

    def __init__(self, replica: Replica, route: Route, senders: Collection[str]) -> None:
        self._replica = replica
        self._route = route
        self._senders = senders
        self._end = replica.end

    def cursor_after(self, reply: pb.ReplicateReply, first_kept: int) -> PeerCursor:
        """Return the peer's replication cursor, rewound if `reply` shows that the peer lacks
        messages.

        `first_kept` is the offset of the oldest message that the local topic still retains.
        """
        before = self._replica.state.cursors[self._route.peer]
        cursor = replace(before, topic_created_ms=reply.topic_created_ms)
        is_recreated = before.topic_created_ms not in (0, reply.topic_created_ms)
        if is_recreated:  # it starts as a new peer (G3)
            missed = ((0, key_after(before.confirmed.record)),)
            ordinal = first_kept if self._from_earliest else before.confirmed.ordinal
            cursor = replace(
                cursor, confirmed=before.confirmed._replace(ordinal=ordinal), missed=missed
            )
        if not (self._replica.state.verifies and reply.HasField("holdings")):
            return cursor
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
        return self._refilled(cursor, check, held, first_kept, is_first=before.check is None)

    def ids_went_back(self, reply: pb.ReplicateReply) -> bool:
        """Return whether the peer has seen higher ledger ids from this topic than those now in use.

        The peer could then mistake new messages for duplicates. This happens if this cluster was
        restored from a backup and its clock also moved backwards (G8).
        """
        state, record = self._replica.state, self._replica.log.managed.record
        if not (state.verifies and reply.HasField("holdings")):
            return False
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
        cluster, replica = cluster_of(origin), self._replica
        if self._route.carries(origin) or cluster == HERE:
            return False
        if cluster == self._route.peer:
            return created_ms_of(origin) > ended_ms
        return cluster == replica.site.peers.own_name or not (
            cluster in replica.topic.policies.clusters or cluster in self._senders
        )

    def _refilled(
        self,
        cursor: PeerCursor,
        check: PeerCheck,
        held: Holdings,
        first_kept: int,
        *,
        is_first: bool,
    ) -> PeerCursor:
        state, peer = self._replica.state, self._route.peer
        # Messages that were not meant for the peer are absent too, so absence alone proves nothing.
        lost = [ledger for ledger, end in check.sent if not held.reaches(ledger, end)]

        def lacking(origins: OriginMap, start: int, confirmed: int, end: int) -> list[Run]:
            found = []
            for run in origins.between(0, end):
                origin = run.ledger.origin
                if self._must_relay(origin, check.ended_ms):
                    part = run if cluster_of(origin) == peer else run.within(start, run.end)
                elif self._route.carries(origin) and (
                    lost or is_first or held.has_holes(run.ledger)
                ):
                    # The cursor does not send a fired message, even one that it has not passed.
                    is_fired = run.ledger.scheduled and origins is state.log
                    part = run.within(start, end if is_fired else confirmed)
                else:
                    continue
                found += held.lacking(part)
            return found

        logged = lacking(state.log, check.start, cursor.confirmed.ordinal, self._end.ordinal)
        delayed = lacking(
            state.schedule, 0, key_after(cursor.confirmed.record), key_after(self._end.record)
        )
        kept = [run.within(first_kept, run.end) for run in logged if run.end > first_kept]
        gone = (
            0
            if is_first
            else sum(
                self._once_held(run.within(check.counted_below, first_kept), check)
                for run in logged
            )
        )
        if lost or gone:
            _log.warning(
                "%s: %s has lost messages, perhaps by a restore; %d are sent again, %d are no"
                " longer stored here",
                self._replica.topic.name,
                peer,
                sum(run.length for run in kept),
                gone,
            )
        check = replace(
            check,
            counted_below=first_kept if gone else check.counted_below,
            sent=tuple(
                one
                for ledger, end in check.sent
                for one in (held.newest(ledger) if ledger in lost else [(ledger, end)])
            ),
            origins=tuple(
                sorted(
                    {
                        *check.origins,
                        *(
                            run.ledger.origin
                            for run in (*kept, *delayed)
                            if not self._route.carries(run.ledger.origin)
                        ),
                    }
                )
            ),
        )
        if kept:
            check = replace(check, refill_below=self._replica.end.ordinal)
        ordinal = min([cursor.confirmed.ordinal, *(run.first for run in kept)])
        return replace(
            cursor,
            confirmed=Progress(ordinal, *cursor.confirmed[1:]),
            check=check,
            missed=_joined([*cursor.missed, *((run.first, run.end) for run in delayed)]),
            dropped_messages=cursor.dropped_messages + gone,
        )

    def _once_held(self, run: Run, check: PeerCheck) -> int:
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


def _joined(ranges: Iterable[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    joined: list[tuple[int, int]] = []
    for first, end in sorted(ranges):
        if joined and first <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(joined[-1][1], end)
        else:
            joined.append((first, end))
    return tuple(joined)
