"""Decides when each bookie gets its copy of an add (R26).

The fastest bookies of a write set get it at once, as many as the ack quorum needs. The other copies
are *spare*. They are collected, so that a bookie gets one request for them in `collect_s`, and
saves most of its commits. Each bookie gets its adds in their order, whether they are spare or not.

A bookie's latency counts from the sending of a request, so collecting does not make it look slow.
"""

import asyncio
import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ledger.add_frames import AddList, OnStatuses
from ledger.bookie_client import BookieClient
from ledger.bookie_link import REQUEST_ADDS, REQUEST_BYTES
from ledger.limits import LedgerLimits
from ledger.placement import region_of
from ledger.wire import Status
from magnetar.ids import BookieId
from magnetar.runtime.clock import Clock
from metadata.bookies import BookieDirectory

MIN_PATIENCE_S: Final = 0.003
PATIENCE_FACTOR: Final = 2
"""An ack quorum is late after this many times its usual latency, but at least `MIN_PATIENCE_S`."""
LATENCY_WEIGHT: Final = 1 / 16
MAX_SURPRISE_S: Final = 0.025
"""A reply counts as at most this much slower than usual, and a failure as this much slower.

After a single stall, a healthy bookie thus still ranks before one that is always slow.
"""
SLOW_BOOKIE_SHARE: Final = 8
"""The collected bytes stay below this fraction of the lag at which a bookie counts as failed."""

OnReplies = Callable[[BookieId, Sequence[Status]], None]


class _Lane:
    """The unsent adds for one bookie, and its latency."""

    __slots__ = (
        "_clock",
        "_timed_s",
        "bookie",
        "count",
        "latency_s",
        "lists",
        "rack",
        "sent_s",
        "size_bytes",
    )

    def __init__(self, bookie: BookieId, clock: Clock) -> None:
        self.bookie = bookie
        self.rack = ""
        self._clock = clock
        self.lists: list[tuple[AddList, OnStatuses]] = []
        self.count = 0
        self.size_bytes = 0
        self.sent_s = -math.inf
        self.latency_s = 0.0
        """A moving average, or 0 before the first reply."""
        self._timed_s = math.inf
        """When the timed request was sent. There is one at a time, so a stall counts once."""

    def expected_s(self, now_s: float) -> float:
        """Return the usual latency, or how long the bookie has owed a reply if that is more."""
        waited_s = now_s - self._timed_s
        return waited_s if waited_s > self.latency_s else self.latency_s

    def take(self, now_s: float) -> list[tuple[AddList, OnStatuses]]:
        """Return the adds for a request that is sent now."""
        lists = self.lists
        self.lists = []
        self.count = self.size_bytes = 0
        self.sent_s = now_s
        if self._timed_s == math.inf:
            self._timed_s = now_s
            adds, on_statuses = lists[0]
            lists[0] = adds, partial(self._on_timed_reply, on_statuses)
        return lists

    def _on_timed_reply(self, on_statuses: OnStatuses, statuses: Sequence[Status]) -> None:
        surprise_s = self._clock.monotonic_s() - self._timed_s - self.latency_s
        self._timed_s = math.inf
        if surprise_s > MAX_SURPRISE_S or statuses[0] is not Status.OK:
            surprise_s = MAX_SURPRISE_S
        self.latency_s += surprise_s * LATENCY_WEIGHT if self.latency_s else surprise_s
        on_statuses(statuses)


class CopySender:
    """Sends the adds of a process to their bookies."""

    def __init__(
        self, client: BookieClient, directory: BookieDirectory, clock: Clock, limits: LedgerLimits
    ) -> None:
        self._client = client
        self._directory = directory
        self._clock = clock
        self._collect_s = limits.collect_s
        self._max_bytes = min(REQUEST_BYTES, limits.slow_bookie_bytes // SLOW_BOOKIE_SHARE)
        self._lanes: dict[BookieId, _Lane] = {}
        self._filled: dict[_Lane, bool] = {}
        """The lanes that have adds, and whether `send_due` sends them."""
        self._timer: asyncio.TimerHandle | None = None
        self._has_racks = False
        directory.on_change(self._read_racks)

    def queue(
        self,
        adds: AddList,
        bookies: Sequence[BookieId],
        ack_quorum: int,
        on_replies: OnReplies,
        now_s: float,
    ) -> asyncio.TimerHandle | None:
        """Queue a copy for each bookie. The caller must then call `send_due`.

        If a copy is collected, return the timer that sends it when the ack quorum is late. The
        caller cancels that timer at the ack quorum.
        """
        known = self._lanes
        lanes = [known.get(bookie) or self._new_lane(bookie) for bookie in bookies]
        if len(lanes) > ack_quorum:
            lanes.sort(key=lambda lane: lane.expected_s(now_s))
        needed = _needed_for_racks(lanes, ack_quorum) if self._has_racks else ack_quorum
        filled = self._filled
        is_collected = False
        for rank, lane in enumerate(lanes):
            lane.lists.append((adds, partial(on_replies, lane.bookie)))
            lane.count += len(adds.requests)
            lane.size_bytes += adds.size_bytes
            if (
                rank < needed
                or now_s - lane.sent_s >= self._collect_s
                or lane.size_bytes >= self._max_bytes
                or lane.count >= REQUEST_ADDS
            ):
                filled[lane] = True
            elif not filled.setdefault(lane, False):
                is_collected = True
        if not is_collected:
            return None
        patience_s = max(PATIENCE_FACTOR * lanes[ack_quorum - 1].latency_s, MIN_PATIENCE_S)
        return asyncio.get_running_loop().call_later(patience_s, self.send_collected)

    def send_due(self, now_s: float) -> None:
        """Send one request to each bookie that has a copy that is not collected."""
        filled = self._filled
        for lane in [lane for lane, is_due in filled.items() if is_due]:
            del filled[lane]
            self._client.add_all(lane.bookie, lane.take(now_s))
        if self._timer is None:
            if filled:
                loop = asyncio.get_running_loop()
                self._timer = loop.call_later(self._collect_s, self.send_collected)
        elif not filled:
            self._timer.cancel()
            self._timer = None

    def send_collected(self) -> None:
        """Send all spare copies now."""
        if self._filled:
            self._filled = dict.fromkeys(self._filled, True)
            self.send_due(self._clock.monotonic_s())

    def _new_lane(self, bookie: BookieId) -> _Lane:
        lane = self._lanes[bookie] = _Lane(bookie, self._clock)
        self._read_racks()
        return lane

    def _read_racks(self) -> None:
        for registration in self._directory.all():
            if (lane := self._lanes.get(registration.bookie_id)) is not None:
                lane.rack = registration.rack
        self._has_racks = len({lane.rack for lane in self._lanes.values()}) > 1


def _needed_for_racks(lanes: Sequence[_Lane], ack_quorum: int) -> int:
    """Return how many of the first lanes have as many racks and regions as an ack quorum can."""
    racks = [lane.rack for lane in lanes]
    needed = ack_quorum
    for places in (racks, [*map(region_of, racks)]):
        wanted = min(ack_quorum, len(set(places)))
        while len(set(places[:needed])) < wanted:
            needed += 1
    return needed
