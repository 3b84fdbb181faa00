"""Decides which of a broker's links to one peer may send next, and how much. It does no I/O.

All links share one window (`magnetar.wire.link_window`). While it is full, they take turns. *Live*
links, which have no backlog, go first and in order of arrival. The others use start-time fair
queuing: the link that has been charged least goes first. Heartbeats and acknowledgements need no
turn.
"""

import heapq
import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from typing import Final

from magnetar.runtime.clock import Clock
from magnetar.wire.link_window import MIN_PART_BYTES, LinkWindow, part_bytes

MAX_LIVE_TURNS: Final = 7
"""After this many turns of live links in a row, a link with a backlog gets one."""
FULL_AFTER_S: Final = 3.0
"""How long links must keep waiting for turns before the statistics say so."""
RATE_PERIOD_S: Final = 10.0
SAME_TIME_S: Final = 0.1
"""Heartbeats within this time state the same time, so that they can be sent as one."""


@dataclass(slots=True, eq=False)
class _Flight:
    """Bytes that were sent, or reserved for a turn, and that the peer has not reported yet."""

    size_bytes: int
    sent_s: float
    frame: int = 0
    has_receipt: bool = False
    is_counted: bool = True
    """Whether it takes room in the window."""


class PeerPacer:
    """The window to one peer, and the links that wait for room in it."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self._window = LinkWindow()
        self._flights: dict[_Flight, None] = {}
        """The counted flights of all links, oldest first."""
        self._flight_bytes = 0
        self._live: deque[tuple[int, LinkShare]] = deque()
        self._live_turns = 0
        self._backlogs: list[tuple[float, int, LinkShare]] = []
        self._arrivals = count()
        self.position = 0.0
        """The charge of the link whose frame was begun last."""
        self._limited_since_s = -math.inf
        self._limited_until_s = -math.inf
        self._delivered_bytes = 0
        self._marks: deque[tuple[float, int]] = deque(maxlen=2)
        """Two recent times at which the window was full, each with `_delivered_bytes` then."""
        self._heartbeat = (-SAME_TIME_S, 0)

    def heartbeat_ms(self) -> int:
        """Return a time that has just passed, and is the same for all links."""
        now_s = self.clock.monotonic_s()
        if not 0 <= now_s - self._heartbeat[0] < SAME_TIME_S:
            self._heartbeat = now_s, self.clock.wall_ms() - 1
        return self._heartbeat[1]

    @property
    def window_bytes(self) -> int:
        clock = self.clock
        return self._window.size_bytes(now_s=clock.monotonic_s(), wall_ms=clock.wall_ms())

    @property
    def has_waiting(self) -> bool:
        return bool(self._live or self._backlogs)

    @property
    def is_full(self) -> bool:
        return self.has_waiting or self._flight_bytes >= self.window_bytes

    @property
    def full_rate_bytes(self) -> float | None:
        """The bytes per second that the peer receives, if the window has been full for a while."""
        now_s = self.clock.monotonic_s()
        is_limited = self.has_waiting or now_s < self._limited_until_s
        if is_limited and self._marks and now_s - self._limited_since_s > FULL_AFTER_S:
            since_s, since_bytes = self._marks[0]
            return (self._delivered_bytes - since_bytes) / (now_s - since_s)
        return None

    def request(self, share: LinkShare, charge: float | None) -> int:
        """Queue a link, which has no `charge` if it is live. Return the number of the request."""
        now_s = self.clock.monotonic_s()
        if self._flight_bytes >= self.window_bytes:
            if now_s > self._limited_until_s and not self.has_waiting:
                self._limited_since_s = now_s
                self._marks.clear()
            if not self._marks or now_s - self._marks[-1][0] > RATE_PERIOD_S:
                self._marks.append((now_s, self._delivered_bytes))
            self._limited_until_s = now_s + FULL_AFTER_S
        number = next(self._arrivals)
        if charge is None:
            self._live.append((number, share))
        else:
            heapq.heappush(self._backlogs, (charge, number, share))
        return number

    def grant(self) -> None:
        """Give turns to the waiting links while the window has room."""
        if not self.has_waiting:
            return
        window_bytes = self.window_bytes
        size_bytes = part_bytes(window_bytes)
        while self.has_waiting and self._flight_bytes < window_bytes:
            if self._live and not (self._backlogs and self._live_turns >= MAX_LIVE_TURNS):
                number, share = self._live.popleft()
                if share.begin_turn(number, size_bytes):
                    self._live_turns += 1
            else:
                charge, number, share = heapq.heappop(self._backlogs)
                if share.begin_turn(number, size_bytes):
                    self.position = max(self.position, charge)
                    self._live_turns = 0

    def add(self, flight: _Flight) -> None:
        self._flights[flight] = None
        self._flight_bytes += flight.size_bytes

    def remove(self, flight: _Flight) -> None:
        if flight.is_counted:
            flight.is_counted = False
            del self._flights[flight]
            self._flight_bytes -= flight.size_bytes

    def delivered(self, size_bytes: int, sent_s: float) -> None:
        """Note the peer's report of bytes, of which the last were sent at `sent_s`.

        What was sent long before them has crossed too, and waits at the peer, for example for a
        slow bookie. It must not keep the other topics from sending.
        """
        clock = self.clock
        self._delivered_bytes += size_bytes
        self._window.delivered(
            size_bytes, sent_s=sent_s, now_s=clock.monotonic_s(), wall_ms=clock.wall_ms()
        )
        overtaken_s = sent_s - self._window.full_round_trip_s
        while self._flights and (oldest := next(iter(self._flights))).sent_s < overtaken_s:
            self.remove(oldest)
        self.grant()


class LinkShare:
    """One link's turns and bytes in flight. `wake` is called when its turn begins."""

    def __init__(self, pacer: PeerPacer, *, max_turn_bytes: int, wake: Callable[[], None]) -> None:
        self._pacer = pacer
        self._max_turn_bytes = max_turn_bytes
        self._wake = wake
        self._flights: deque[_Flight] = deque()
        self._turn: _Flight | None = None
        self._charged = 0.0
        self._frame_charge = 0.0
        """The charge with which the current frame began. Its further parts go before new frames."""
        self._request: int | None = None
        self._is_live = False
        self._needs_waking = False

    @property
    def oldest_sent_s(self) -> float:
        """When the oldest bytes that the peer has not reported were sent, or infinity."""
        return self._flights[0].sent_s if self._flights else math.inf

    def turn_bytes(self, *, is_live: bool, continues_frame: bool = False) -> int:
        """Return how many bytes the link may send now, or 0 if it has to wait to be woken."""
        has_asked = self._request is not None and (self._is_live or not is_live)
        if self._turn is None and not has_asked and not self._is_held_up:
            if not continues_frame:
                self._frame_charge = max(self._charged, self._pacer.position)
            self._is_live = is_live
            self._needs_waking = False
            charge = self._frame_charge - continues_frame
            self._request = self._pacer.request(self, None if is_live else charge)
            self._pacer.grant()
            self._needs_waking = True
        return 0 if self._turn is None else self._turn.size_bytes

    @property
    def _is_held_up(self) -> bool:
        """Whether so much waits at the peer that more would only wait too."""
        size_bytes = 0
        for flight in self._flights:
            if flight.is_counted:
                break
            size_bytes += flight.size_bytes
        return size_bytes >= MIN_PART_BYTES

    def begin_turn(self, request: int, size_bytes: int) -> bool:
        """Take a turn, and return True, unless the request was replaced or the link has ended."""
        if request != self._request:
            return False
        self._request = None
        size_bytes = min(size_bytes, self._max_turn_bytes)
        self._turn = _Flight(size_bytes, self._pacer.clock.monotonic_s())
        self._pacer.add(self._turn)
        if self._needs_waking:
            self._wake()
        return True

    def end_turn(self) -> None:
        """Give the room of the current turn back, if the link has one."""
        if self._turn is not None:
            self._pacer.remove(self._turn)
            self._turn = None
            self._pacer.grant()

    def charge(self, size_bytes: int) -> None:
        """Charge a link with a backlog for a frame that it begins in its turn."""
        pacer = self._pacer
        self._charged = max(self._charged, self._frame_charge) + size_bytes
        if not pacer.has_waiting:  # nobody had to wait for it, so it owes nothing later
            pacer.position = max(pacer.position, self._charged)

    def sent(self, size_bytes: int, *, frame: int, has_receipt: bool) -> None:
        """Count a part of the frame with this number. The peer's confirmation also reports it."""
        flight = _Flight(size_bytes, self._pacer.clock.monotonic_s(), frame, has_receipt)
        self._flights.append(flight)
        self._pacer.add(flight)

    def received(self) -> None:
        """Handle a receipt, which reports the oldest part that has one and all before it."""
        for number, flight in enumerate(self._flights, 1):
            if flight.has_receipt:
                self._report(number)
                return

    def confirmed(self, frame: int) -> None:
        """Handle the confirmation of the frames up to this number."""
        number = 0
        while number < len(self._flights) and self._flights[number].frame <= frame:
            number += 1
        self._report(number)

    def _report(self, number: int) -> None:
        reported = [self._flights.popleft() for _ in range(number)]
        if not reported:
            return
        was_held_up = not reported[0].is_counted
        size_bytes = sum(flight.size_bytes for flight in reported if flight.is_counted)
        for flight in reported:
            self._pacer.remove(flight)
        self._pacer.delivered(size_bytes, reported[-1].sent_s)
        if was_held_up:
            self._wake()

    def close(self) -> None:
        """Free all room. The bytes of a link that has ended will not be reported."""
        self._request = None
        while self._flights:
            self._pacer.remove(self._flights.pop())
        self.end_turn()
        self._pacer.grant()
