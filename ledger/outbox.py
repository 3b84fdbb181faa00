"""Collects the adds of all ledgers of a process, and sends each bookie one request per turn (R23).

Adds for the same bookies and ack quorum share an `AddQueue`, their encoding, and the count of their
replies. Their writers learn of the successful replies at the ack quorum, and then of each later
one. After any failure, they learn of each reply at once. To a writer, this is a network's delay.

A request costs much more than an entry, and a bookie writes one commit at a time. So while a
request of a queue lacks its ack quorum, the chains collect entries for the next, unless they have
enough to fill it. Distant bookies get several requests at a time. `ledger.copy_sender` may keep
the copies beyond the ack quorum for a later request.

A silent bookie fails a request only after seconds, and some ledgers may have replaced it by then.
So an *overdue* request holds back neither the next one nor the replies that it has.
"""

import asyncio
import math
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import Final, Protocol
from weakref import WeakValueDictionary

from ledger.add_frames import AddList
from ledger.bookie_link import REQUEST_ADDS, REQUEST_BYTES
from ledger.copy_sender import CopySender
from ledger.open_writers import OpenWriters
from ledger.wire import Status
from ledger.writer import Effects, SendAdd
from magnetar.ids import BookieId
from magnetar.runtime.clock import Clock
from serverlib.next_turn import report_exception

ROUND_TRIP_PER_REQUEST_S: Final = 0.0015
"""A queue may have one more request in flight for each such part of its shortest round trip."""
MAX_REQUESTS_IN_FLIGHT: Final = 16
OVERDUE_S: Final = 0.1
"""A request is overdue once it has lacked its ack quorum for one to two times as long."""

_OK: Final = Status.OK


class Sender(Protocol):
    """The members of `LedgerWriterHandle` that get the replies."""

    def on_stored(self, send: SendAdd, bookies: Collection[BookieId]) -> Effects: ...

    def execute(self, effects: Effects) -> object: ...

    def on_reply(self, send: SendAdd, bookie: BookieId, status: Status) -> None: ...


class AddQueue:
    """Decides when the entries for one set of bookies are sent. `Outbox.queue_for` creates it."""

    __slots__ = (
        "__weakref__",
        "_fastest_s",
        "_flushes",
        "_max_in_flight",
        "_wake",
        "ack_quorum",
        "bookies",
        "in_flight",
        "joinable",
        "waiting_bytes",
    )

    def __init__(
        self, bookies: tuple[BookieId, ...], ack_quorum: int, wake: Callable[[AddQueue], None]
    ) -> None:
        self.bookies = bookies
        self.ack_quorum = ack_quorum
        self._wake = wake
        self._flushes: list[Callable[[], None]] = []
        self.waiting_bytes = 0
        """The size of the entries that the chains have collected. They count it themselves."""
        self.joinable: _SharedAdds | None = None
        self.in_flight = 0
        self._max_in_flight = 1
        self._fastest_s = math.inf

    def call_when_ready(self, flush: Callable[[], None]) -> None:
        """Call `flush` just before the next request is sent, in the next turn at the earliest."""
        if not self._flushes and self.in_flight < self._max_in_flight:
            self._wake(self)
        self._flushes.append(flush)

    def keep_order(self) -> None:
        """Send later adds after all earlier ones of any queue, for a ledger that comes from one."""
        self.joinable = None

    def send_soon(self) -> None:
        """Send the next request without waiting for those in flight."""
        self.waiting_bytes = 0
        self._wake(self)

    def flush(self) -> None:
        flushes = self._flushes
        self._flushes = []
        self.waiting_bytes = 0
        for flush in flushes:
            try:
                flush()
            except Exception as error:
                report_exception(error)

    def answered(self, round_trip_s: float) -> None:
        """Stop waiting for a request. If it has failed, `round_trip_s` is infinite."""
        self.in_flight -= 1
        if round_trip_s < self._fastest_s:
            self._fastest_s = round_trip_s
            more = int(round_trip_s / ROUND_TRIP_PER_REQUEST_S)
            self._max_in_flight = min(1 + more, MAX_REQUESTS_IN_FLIGHT)
        if self._flushes and self.in_flight < self._max_in_flight:
            self._wake(self)


class _SharedAdds:
    """The adds of one queue that are sent together."""

    __slots__ = (
        "_awaited",
        "_clock",
        "_copies",
        "_missing",
        "_stored_by",
        "_writers",
        "adds",
        "late_timer",
        "queue",
        "sends",
        "sent_s",
    )

    def __init__(
        self,
        queue: AddQueue,
        awaited: dict[_SharedAdds, None],
        writers: OpenWriters,
        copies: CopySender,
        clock: Clock,
    ) -> None:
        self.queue = queue
        self._copies = copies
        self._awaited = awaited
        self._writers = writers
        self._clock = clock
        self.adds = AddList()
        self.sends: list[tuple[Sender, SendAdd]] = []
        self.sent_s = 0.0
        self.late_timer: asyncio.TimerHandle | None = None
        """Sends the collected copies unless the ack quorum comes first."""
        self._missing = min(queue.ack_quorum, len(queue.bookies))
        """How many more successful replies to wait for, or 0 once each reply is passed on."""
        self._stored_by: list[BookieId] = []
        """The bookies that have stored all adds, and that the writers do not know of yet."""

    def on_replies(self, bookie: BookieId, statuses: Sequence[Status]) -> None:
        if self._writers.is_paused:
            self._writers.delay(partial(self.on_replies, bookie, statuses))
            return
        is_stored = statuses.count(_OK) == len(statuses)
        if is_stored:
            self._stored_by.append(bookie)
            if self._missing > 1:
                self._missing -= 1
                return
        else:
            self._copies.send_collected()
        self.release(self._clock.monotonic_s() if is_stored and self._missing else math.inf)
        if not is_stored:
            for (sender, send), status in zip(self.sends, statuses, strict=True):
                try:
                    sender.on_reply(send, bookie, status)
                except Exception as error:  # the other ledgers still need their replies
                    report_exception(error)

    def release(self, ended_s: float) -> None:
        """Let the queue send its next request, and tell the writers of the successful replies."""
        if self._missing:
            self._missing = 0
            del self._awaited[self]
            if self.late_timer is not None:
                self.late_timer.cancel()
            self.queue.answered(ended_s - self.sent_s)
        bookies = self._stored_by
        self._stored_by = []
        outcomes = []
        for sender, send in self.sends if bookies else ():
            try:
                if effects := sender.on_stored(send, bookies):
                    outcomes.append((sender, effects))
            except Exception as error:
                report_exception(error)
        for sender, effects in outcomes:  # two short loops are faster than a long one
            try:
                sender.execute(effects)
            except Exception as error:
                report_exception(error)


class Outbox:
    """The unsent adds of a process. They are sent in the next turn, or once a request is full."""

    def __init__(self, copies: CopySender, writers: OpenWriters, clock: Clock) -> None:
        self.copies = copies
        self._writers = writers
        self._clock = clock
        self._queues = WeakValueDictionary[tuple[tuple[BookieId, ...], int], AddQueue]()
        self._ready: dict[AddQueue, None] = {}
        self._unsent: list[_SharedAdds] = []
        self._is_due = False
        self._awaited: dict[_SharedAdds, None] = {}
        """The requests that lack their ack quorum and are not overdue."""
        self._is_timer_set = False

    def queue_for(self, bookies: Iterable[BookieId], ack_quorum: int) -> AddQueue:
        key = tuple(sorted(bookies)), ack_quorum
        if (queue := self._queues.get(key)) is None:
            queue = self._queues[key] = AddQueue(*key, self._wake)
        return queue

    def add(self, queue: AddQueue, sender: Sender, send: SendAdd) -> None:
        """Queue an add whose targets are the queue's bookies."""
        shared = queue.joinable
        if shared is None:
            if not queue.bookies:
                return  # all have failed, and their replacements will get it
            shared = queue.joinable = _SharedAdds(
                queue, self._awaited, self._writers, self.copies, self._clock
            )
            self._unsent.append(shared)
            self._wake(queue)
        shared.sends.append((sender, send))
        adds = shared.adds
        adds.append(send.request)
        if adds.size_bytes >= REQUEST_BYTES or len(shared.sends) == REQUEST_ADDS:
            self._send()

    def _wake(self, queue: AddQueue) -> None:
        self._ready[queue] = None
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._end_turn)

    def _end_turn(self) -> None:
        while self._ready:  # a flush appends nothing, so each queue has something to flush once
            ready = self._ready
            self._ready = {}
            for queue in ready:
                queue.flush()
        self._is_due = False
        self._send()

    def _send(self) -> None:
        now_s = self._clock.monotonic_s()
        for shared in self._unsent:
            shared.sent_s = now_s
            queue = shared.queue
            queue.joinable = None
            queue.in_flight += 1
            self._awaited[shared] = None
            shared.late_timer = self.copies.queue(
                shared.adds, queue.bookies, queue.ack_quorum, shared.on_replies, now_s
            )
        self._unsent.clear()
        if not self._is_timer_set:
            self._set_timer()
        self.copies.send_due(now_s)

    def _set_timer(self) -> None:
        """One timer checks all requests, because one for each would be too expensive."""
        self._is_timer_set = bool(self._awaited)
        if self._is_timer_set:
            asyncio.get_running_loop().call_later(OVERDUE_S, self._release_overdue)

    def _release_overdue(self) -> None:
        now_s = self._clock.monotonic_s()
        if not self._writers.is_paused:
            for shared in [one for one in self._awaited if now_s - one.sent_s >= OVERDUE_S]:
                shared.release(now_s)
        self._set_timer()
