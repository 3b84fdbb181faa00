"""In-memory bookies that honour fencing and limbo, with faults that a test controls.

`test_memory_bookies.py` checks them against the rules of a real bookie. Replies come through the
event loop in the order of the calls, unless a bookie is held or down.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

from ledger.add_frames import AddList, OnStatuses
from ledger.wire import (
    AddRequest,
    LedgerEntry,
    ReadLacReply,
    ReadLacRequest,
    ReadReply,
    ReadRequest,
    Status,
)
from magnetar.ids import BookieId, EntryId, LedgerId


@dataclass
class MemoryLedger:
    entries: dict[int, LedgerEntry] = field(default_factory=dict)
    fenced: bool = False
    last_add_confirmed: int = -1


def collect_statuses(count: int, on_statuses: OnStatuses) -> list[Callable[[Status], None]]:
    """Return a callback for each of so many adds. The last to run calls `on_statuses`."""
    statuses: dict[int, Status] = {}

    def collect(number: int, status: Status) -> None:
        statuses[number] = status
        if len(statuses) == count:
            on_statuses([statuses[one] for one in range(count)])

    return [partial(collect, number) for number in range(count)]


@dataclass
class MemoryBookie:
    """The data and the injected faults of one bookie.

    While it is `down`, every call returns UNKNOWN. While it is `held`, all replies wait, except
    those to a `read_lac` that does not fence.
    """

    ledgers: dict[LedgerId, MemoryLedger] = field(default_factory=dict)
    down: bool = False
    held: bool = False
    limbo: bool = False
    add_status: Status | None = None
    damaged: set[tuple[int, int]] = field(default_factory=set)
    """The (ledger, entry) pairs that are stored but cannot be read."""
    script: deque[Status] = field(default_factory=deque)
    waiting: list[Callable[[], None]] = field(default_factory=list)

    def ledger(self, ledger_id: LedgerId) -> MemoryLedger:
        return self.ledgers.setdefault(ledger_id, MemoryLedger())

    def add(self, request: AddRequest) -> Status:
        if self.down:
            return Status.UNKNOWN
        if self.script:
            status = self.script.popleft()
            if status is not Status.OK:
                return status
        if self.add_status is not None:
            return self.add_status
        if not request.verify():
            return Status.BAD_REQUEST
        ledger = self.ledger(request.ledger_id)
        if ledger.fenced and not request.recovery:
            return Status.FENCED
        for one in request.singles():
            stored = LedgerEntry(one.entry_id, one.last_add_confirmed, bytes(one.body), one.digest)
            if ledger.entries.setdefault(one.entry_id, stored).body != stored.body:
                return Status.BODY_CONFLICT
        ledger.last_add_confirmed = max(ledger.last_add_confirmed, request.last_add_confirmed)
        return Status.OK

    def read(self, request: ReadRequest) -> ReadReply:
        if self.down:
            return ReadReply(Status.UNKNOWN)
        known = request.ledger_id in self.ledgers
        if request.fence:
            self.ledger(request.ledger_id).fenced = True
        if not known:
            return ReadReply(self._negative(Status.NO_LEDGER))
        found: list[LedgerEntry] = []
        ledger, size = self.ledgers[request.ledger_id], 0
        for at in request.entry_ids():
            if (entry := ledger.entries.get(at)) is None:
                break
            if (request.ledger_id, at) in self.damaged:
                return ReadReply(Status.OK if found else Status.DAMAGED, tuple(found))
            size += len(entry.body)
            if found and size > request.max_bytes:
                break
            found.append(entry)
        status = Status.OK if found else self._negative(Status.NO_ENTRY)
        return ReadReply(status, tuple(found))

    def read_lac(self, request: ReadLacRequest) -> ReadLacReply:
        if self.down:
            return ReadLacReply(Status.UNKNOWN)
        known = request.ledger_id in self.ledgers
        if request.fence:
            self.ledger(request.ledger_id).fenced = True
        if not known:
            return ReadLacReply(self._negative(Status.NO_LEDGER))
        ledger = self.ledgers[request.ledger_id]
        last = max(ledger.entries, default=-1)
        return ReadLacReply(Status.OK, EntryId(ledger.last_add_confirmed), EntryId(last))

    def _negative(self, status: Status) -> Status:
        """Return the negative status, or UNKNOWN in limbo, where an absence is uncertain (R17)."""
        return Status.UNKNOWN if self.limbo else status

    def release(self) -> None:
        """Send all held replies, and stop holding new ones."""
        self.held = False
        waiting, self.waiting = self.waiting, []
        for reply in waiting:
            reply()


class MemoryBookies:
    """A `BookieClient` for in-memory bookies, which records every add and read."""

    def __init__(self, *names: str) -> None:
        self.bookies = {BookieId(name): MemoryBookie() for name in names}
        self.adds: list[tuple[BookieId, AddRequest]] = []
        self.reads: list[tuple[BookieId, ReadRequest]] = []
        self.unreachable: set[LedgerId] = set()
        """The ledgers whose adds are lost without a reply."""

    def __getitem__(self, name: str) -> MemoryBookie:
        return self.bookies[BookieId(name)]

    def add_nowait(
        self, bookie: BookieId, request: AddRequest, on_reply: Callable[[Status], None]
    ) -> None:
        self.adds.append((bookie, request))
        if request.ledger_id in self.unreachable:
            return
        self._reply(bookie, lambda target: target.add(request), on_reply)

    def add_all(self, bookie: BookieId, lists: Sequence[tuple[AddList, OnStatuses]]) -> None:
        for adds, on_statuses in lists:
            callbacks = collect_statuses(len(adds.requests), on_statuses)
            for request, on_reply in zip(adds.requests, callbacks, strict=True):
                self.add_nowait(bookie, request, on_reply)

    async def add(self, bookie: BookieId, request: AddRequest) -> Status:
        future: asyncio.Future[Status] = asyncio.get_running_loop().create_future()
        self.add_nowait(bookie, request, future.set_result)
        return await future

    def read_nowait(self, bookie, request, on_reply) -> None:
        self.reads.append((bookie, request))
        self._reply(bookie, lambda target: target.read(request), on_reply)

    def read_lac_nowait(self, bookie, request, on_reply) -> None:
        self._reply(bookie, lambda target: target.read_lac(request), on_reply)

    async def read(self, bookie: BookieId, request: ReadRequest) -> ReadReply:
        future: asyncio.Future[ReadReply] = asyncio.get_running_loop().create_future()
        self.read_nowait(bookie, request, _setter(future))
        return await future

    async def read_lac(self, bookie: BookieId, request: ReadLacRequest) -> ReadLacReply:
        future: asyncio.Future[ReadLacReply] = asyncio.get_running_loop().create_future()
        if not request.fence and not self.bookies[bookie].down:
            return self.bookies[bookie].read_lac(request)
        self._reply(bookie, lambda target: target.read_lac(request), _setter(future))
        return await future

    async def close(self) -> None:
        for bookie in self.bookies.values():
            bookie.waiting.clear()

    def _reply[T](
        self, name: BookieId, call: Callable[[MemoryBookie], T], on_reply: Callable[[T], None]
    ) -> None:
        bookie = self.bookies[name]

        def reply() -> None:
            loop.call_soon(on_reply, call(bookie))

        loop = asyncio.get_running_loop()
        if bookie.held and not bookie.down:
            bookie.waiting.append(reply)
        else:
            reply()


def _setter[T](future: asyncio.Future[T]) -> Callable[[T], None]:
    def set_result(result: T) -> None:
        if not future.done():
            future.set_result(result)

    return set_result
