"""Runs the state machine of `ledger.reader` with asyncio, and times its speculative reads."""

import asyncio
from collections import OrderedDict
from collections.abc import Iterable
from typing import Final, NamedTuple

from ledger.bookie_client import BookieClient
from ledger.limits import LedgerLimits
from ledger.read_health import ReadHealth
from ledger.read_sizer import ReadSizer
from ledger.reader import BookieRead, RangeRead
from ledger.wire import LedgerEntry, ReadReply, Status
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import Clock
from metadata.ledgers import LedgerMetadata

MAX_SIZED_LEDGERS: Final = 4_096
"""Above this, the entry sizes of the least recently read ledger are forgotten."""
SLOW_FACTOR: Final = 2
"""A late bookie becomes a suspect if another copy arrives this many times as fast."""


class RangeReader:
    """Reads ranges of entries from bookies, and records which bookies failed or were slow."""

    def __init__(self, client: BookieClient, clock: Clock, limits: LedgerLimits) -> None:
        self._client = client
        self._clock = clock
        self._health = ReadHealth(clock, limits)
        self._sizers: OrderedDict[LedgerId, ReadSizer] = OrderedDict()

    async def read(
        self,
        metadata: LedgerMetadata,
        first_entry: EntryId,
        last_entry: EntryId,
        max_entries: int,
        max_bytes: int,
    ) -> list[LedgerEntry]:
        """Return at least one entry of the range. Raises EntryNotFound or EntryUnknown."""
        sizer = self._sizer_of(metadata.ledger_id) if metadata.is_striped else None
        fitting = 0 if sizer is None else sizer.fitting_entries(max_bytes)
        core = RangeRead(metadata, first_entry, last_entry, max_entries, max_bytes, fitting)
        await _RunningRead(core, self._client, self._clock, self._health).run()
        entries = core.result()
        if sizer is not None:
            sizer.record([len(entry.body) for entry in entries], core.received_bytes)
        return entries

    def _sizer_of(self, ledger_id: LedgerId) -> ReadSizer:
        sizer = self._sizers.pop(ledger_id, None) or ReadSizer()
        self._sizers[ledger_id] = sizer
        if len(self._sizers) > MAX_SIZED_LEDGERS:
            self._sizers.popitem(last=False)
        return sizer


class _Sent(NamedTuple):
    read: BookieRead
    sent_s: float


class _RunningRead:
    """Owns the tasks and the timer of one read."""

    def __init__(
        self, core: RangeRead, client: BookieClient, clock: Clock, health: ReadHealth
    ) -> None:
        self._core = core
        self._client = client
        self._clock = clock
        self._health = health
        self._loop = asyncio.get_running_loop()
        self._pending: dict[asyncio.Task[ReadReply], _Sent] = {}
        self._wake = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        self._first_wait_s = 0.0
        self._latest_latency_s: float | None = None

    async def run(self) -> None:
        """Send requests until the read is finished."""
        reads = self._core.begin(self._health.suspects())
        self._first_wait_s = self._health.wait_s(reads[0].bookie, self._core.ensemble)
        try:
            self._send(reads)
            self._start_timer(self._first_wait_s)
            while not self._core.finished:
                await self._wake.wait()
                self._wake.clear()
                for task in [task for task in self._pending if task.done()]:
                    self._on_reply(self._pending.pop(task), task.result())
            if self._pending:
                self._record_overtaken()
        finally:
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
            while self._pending:
                self._pending.popitem()[0].cancel()

    def _send(self, reads: Iterable[BookieRead]) -> None:
        for read in reads:
            task = self._loop.create_task(self._request(read))
            self._pending[task] = _Sent(read, self._clock.monotonic_s())

    async def _request(self, read: BookieRead) -> ReadReply:
        try:
            return await self._client.read(read.bookie, read.request)
        finally:
            self._wake.set()  # a turn of the loop earlier than a callback of the task

    def _on_reply(self, sent: _Sent, reply: ReadReply) -> None:
        if reply.entries:
            latency_s = self._clock.monotonic_s() - sent.sent_s
            self._latest_latency_s = latency_s
            self._health.answered(
                sent.read.bookie,
                sent_s=sent.sent_s,
                latency_s=latency_s,
                is_late=latency_s > self._first_wait_s,
            )
        elif reply.status is Status.UNKNOWN:
            self._health.suspect(sent.read.bookie)
        self._send(self._core.on_reply(sent.read, reply, self._health.suspects()))

    def _start_timer(self, wait_s: float) -> None:
        self._timer = self._loop.call_later(wait_s, self._on_timer, wait_s, self._loop.time())

    def _on_timer(self, wait_s: float, started_s: float) -> None:
        if not self._core.can_speculate():
            return
        # After a stall of this process, the reply may be waiting in the socket.
        has_stalled = self._loop.time() - started_s > 1.5 * wait_s
        if not has_stalled and not self._wake.is_set():
            self._speculate()
        self._start_timer(2 * wait_s)

    def _speculate(self) -> None:
        suspects = self._health.suspects()
        waiting_for = [sent.read.bookie for sent in self._pending.values()]
        # Leaving a suspect is free, so that one speculative read releases all that wait for it.
        only_suspects = all(bookie in suspects for bookie in waiting_for)
        is_free = only_suspects and self._core.can_speculate(without=suspects)
        if is_free or self._health.claim_speculation():
            self._send(self._core.speculate([*suspects, *waiting_for]))

    def _record_overtaken(self) -> None:
        if self._latest_latency_s is None:
            return
        slow_s = SLOW_FACTOR * self._latest_latency_s
        for read, sent_s in self._pending.values():
            waited_s = self._clock.monotonic_s() - sent_s
            self._health.abandoned(read.bookie, waited_s)
            if waited_s > slow_s:
                self._health.suspect(read.bookie)
