"""Decides when a compacted topic's values are compared with one peer, and keeps the result."""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from broker.topic.log.epoch_gate import EpochWait
from broker.topic.replication.holdings import describe
from broker.topic.replication.layout_order import named_versions, share_versions, shared_versions
from broker.topic.replication.paced_link import PacedLink
from broker.topic.replication.replica import Replica
from broker.topic.replication.routes import ReplicationRoute
from broker.topic.replication.value_sender import ValueSender
from magnetar.errors import ConnectionFailed, CorruptRecord, MagnetarError
from magnetar.links.backoff import Backoff
from magnetar.wire import broker_pb2 as pb
from metadata.layouts import Marks
from tenants.policies import ReplicationStart

COMPARING: Final = "COMPARING"
COMPARED: Final = "COMPARED"
FAILED: Final = "FAILED"
RETRY_FACTOR: Final = 30
"""A comparison reads all values, so its longest delay is this many times that of a link."""
FAILURES_TO_REPORT: Final = 5

_log = logging.getLogger(__name__)


class ValueReplicator:
    """Compares the values once for each link, and again when they may have come to differ.

    `on_change` is called when a comparison has changed this cluster's own values.
    """

    def __init__(
        self, replica: Replica, route: ReplicationRoute, on_change: Callable[[], None]
    ) -> None:
        self._replica = replica
        self._route = route
        self._on_change = on_change
        self._work = asyncio.Event()
        self._is_confirmed = self._is_running = False
        self._is_due = True
        self._compared: tuple[int, int] = (-1, 0)
        """The end of the log in the last comparison, and its number of dropped messages."""
        self._peer_keeps_values = True
        self._had_run = False
        self._failures = self._repeat_at_ms = 0
        self._sent_below: int | None = 0
        self.missing = 0

    # --- state

    @property
    def status(self) -> str:
        """The value of `ReplicationStats.values_status`."""
        if not self._replica.is_compacted:
            return ""
        if self._failures >= FAILURES_TO_REPORT:
            return FAILED
        return COMPARING if self._is_running or self._is_outdated else COMPARED

    @property
    def sent_below(self) -> int | None:
        """The ordinal from which the peer may lack values of a layout epoch, or None (G13)."""
        return self._sent_below if self._replica.is_compacted else None

    @property
    def _is_outdated(self) -> bool:
        replica, (end, dropped) = self._replica, self._compared
        if self._is_due or dropped != replica.state.cursors[self._route.peer].dropped_messages:
            return True
        if replica.log.compacted_run is not None and not self._had_run:
            return True
        # Messages that both clusters have published may have arrived in different orders.
        is_final = replica.topic.policies.failover_pending
        return (is_final or not self._peer_keeps_values) and end != replica.log.stable_ordinal

    def compare_again(self) -> None:
        self._is_due = True
        self._work.set()

    def confirmed(self) -> None:
        """Note that the peer has confirmed a frame, as it does at least with each heartbeat."""
        self._is_confirmed = True
        if self._repeat_at_ms and self._has_all_until(self._repeat_at_ms):
            self._is_due, self._repeat_at_ms = True, 0
        if self._replica.is_compacted:
            self._work.set()
        else:
            self._is_due, self.missing = True, 0

    def _has_all_until(self, time_ms: int) -> bool:
        replica = self._replica
        others = {*replica.topic.policies.clusters} - {replica.site.peers.own_name}
        return all(replica.state.complete_until_ms.get(one, 0) >= time_ms for one in others)

    def connected(self) -> None:
        self._is_confirmed, self._is_due = False, True
        self._failures = self._sent_below = 0

    def disconnected(self, *, is_removed: bool = False) -> None:
        """Note that there is no link. `is_removed` means that the peer needs none any more."""
        self._is_due, self._sent_below = not is_removed, None if is_removed else 0
        if is_removed:
            dropped = self._replica.state.cursors[self._route.peer].dropped_messages
            self._compared, self._had_run = (self._replica.log.stable_ordinal, dropped), True

    # --- comparing

    async def run(self) -> None:
        """Compare whenever it is due, until cancelled."""
        replica = self._replica
        backoff = Backoff(replica.site.random, max_s=replica.limits.retry_max_s * RETRY_FACTOR)
        while True:
            await self._until(lambda: self._is_confirmed and self.status in (COMPARING, FAILED))
            self._is_due, self._is_running = False, True
            try:
                await self._compare()
                self._failures = 0
            except Exception as error:  # the link must go on
                self._failed(error)
            finally:
                self._is_running = False
            if self.status == COMPARED and self._peer_keeps_values:
                backoff.reset()
            await replica.clock.sleep(backoff.next_s())

    def _failed(self, error: Exception) -> None:
        self._is_due, self._failures = True, self._failures + 1
        if isinstance(error, CorruptRecord):  # lost values must not hold up later messages
            self._sent_below = None
        if self._failures == FAILURES_TO_REPORT:
            _log.warning(
                "%s: cannot compare the compacted values with %s, and will try again: %s",
                self._replica.topic.name,
                self._route.peer,
                error,
                exc_info=not isinstance(error, MagnetarError),
            )

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._work.clear()
            await self._work.wait()

    async def _compare(self) -> None:
        replica, peer = self._replica, self._route.peer
        marks, first = replica.log.layout_marks, 0
        dropped = replica.state.cursors[peer].dropped_messages
        for at, mark in enumerate(marks if self._sent_below is not None else ()):
            result = await self._offer(marks, range(first, mark.ordinal), at)
            if result is not None and result.postponed:
                self._is_due = True
                return
            self._sent_below = first = mark.ordinal
            if result is not None:
                wait = EpochWait(replica.topic.name, mark.epoch, peer=peer)
                await share_versions(
                    replica, peer, wait, shared_versions(replica, self._route, mark)
                )
        end, self._had_run = replica.log.stable_ordinal, replica.log.compacted_run is not None
        result = await self._offer(marks, range(end), None)
        assert result is not None
        self._compared, self._sent_below = (end, dropped), None
        self._peer_keeps_values = result.is_compacted or bool(result.missing)
        self._is_due |= bool(result.postponed)
        self._repeat_at_ms = max(self._repeat_at_ms, result.repeat_at_ms)
        self.missing = result.missing

    async def _offer(
        self, marks: Marks, ordinals: range, before_mark: int | None
    ) -> pb.ValuesReply | None:
        """Compare some values. Return None if the peer has already passed the given mark."""
        replica, route = self._replica, self._route
        begin = pb.OpenValues(
            origin=replica.origin,
            end=ordinals.stop,
            last_append_ms=replica.log.append_time_ms,
            holdings=describe(replica, 0),
            is_resized=bool(marks),
            before_resize=before_mark is not None,
            was_compacted=replica.log.compacted_run is not None,
        )
        await self._until(
            lambda: (
                replica.state.cursors[route.peer].confirmed.ordinal >= ordinals.stop
                or replica.log.layout_marks != marks
            )
        )
        if replica.log.layout_marks != marks:
            raise ConnectionFailed("the topic was resized during the comparison")
        begin.start = await replica.values_start()
        opened, reply = await replica.site.dialer.open(
            pb.OpenReplication(
                topic=replica.topic.name,
                sender=replica.site.peers.own_name,
                receiver=route.peer,
                ring=route.ring,
                values=begin,
            )
        )
        link = PacedLink(opened, replica, route.peer)
        try:
            passed = self._passed(marks, dict(reply.values.layout_versions))
            if before_mark is not None and before_mark < passed:
                return None
            allowed = self._storable(marks, passed)
            sender = ValueSender(replica, route, link, ordinals, allowed.__contains__)
            try:
                return await sender.run()
            finally:
                if sender.has_deleted:
                    self._on_change()
        finally:
            link.close()

    # --- resized topics

    def _passed(self, marks: Marks, at_peer: dict[str, int]) -> int:
        """Return how many of this partition's marks have a counterpart at the peer."""
        before: dict[str, int] = {}
        for at, mark in enumerate(marks):
            named = named_versions(self._replica, mark)
            new = {name for name, version in named.items() if version > before.get(name, 0)}
            deciding = (
                new.intersection(dict(shared_versions(self._replica, self._route, mark))) or new
            )
            if any(at_peer.get(name, 0) < named[name] for name in deciding):
                return at
            before = named
        return len(marks)

    def _storable(self, marks: Marks, passed: int) -> range:
        """Return the ordinals of the values that belong at the end of the peer's log (G13)."""
        replica = self._replica
        first = marks[passed - 1].ordinal if passed else 0
        end = marks[passed].ordinal if passed < len(marks) else replica.log.end_ordinal
        check = replica.state.cursors[self._route.peer].check
        if check and replica.topic.policies.replication_start is ReplicationStart.LATEST:
            first = max(first, check.start)
        return range(first, end)
