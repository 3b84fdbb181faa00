"""A bookie's storage on an in-memory disk, with crashes and restarts."""

import asyncio
import math
import random
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

from bookie.limits import BookieLimits
from bookie.record import LOG_START, LogPosition
from bookie.storage import BookieStorage
from ledger.add_frames import AddList, decode_add_records, encode_add_records
from ledger.wire import AddRequest, ReadLacReply, ReadLacRequest, ReadReply, ReadRequest, Status
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import SystemClock
from tests.bookie.memory_disk import MemoryDisk
from tests.sim.memory_index import MemoryIndex
from tests.support.waiting import eventually

LEDGER = LedgerId(7)
ONCE_IS_ENOUGH = -math.inf
"""A value of `absent_for_s` for tests in which the metadata never lag."""
LIMITS = BookieLimits(
    idle_mark_s=0.001, index_pause_s=0, read_only_below_bytes=4096, reserve_bytes=1024
)


def request(
    entry: int,
    body: bytes | None = None,
    *,
    ledger: int = LEDGER,
    lac: int = -1,
    recovery: bool = False,
) -> AddRequest:
    """Return an add request. The default body names the entry and the ledger."""
    content = b"entry %d of %d" % (entry, ledger) if body is None else body
    return AddRequest.make(LedgerId(ledger), EntryId(entry), EntryId(lac), content, recovery)


def frame_of(adds: Sequence[AddRequest]) -> bytes:
    return b"".join(encode_add_records(1, [AddList(adds)]))


class Harness:
    """A bookie's storage with its disk and index."""

    def __init__(self, limits: BookieLimits = LIMITS, disk: MemoryDisk | None = None) -> None:
        self.limits = limits
        self.disk = disk if disk is not None else MemoryDisk()
        self.index = MemoryIndex()
        self.fatal: list[BaseException] = []
        self.read_only: list[bool] = []
        self.storage = self._new()

    def _new(self) -> BookieStorage:
        return BookieStorage(
            self.disk,
            self.index,
            SystemClock(),
            random.Random(1),
            self.limits,
            on_fatal=self.fatal.append,
            on_read_only=self.read_only.append,
        )

    async def crash(
        self,
        *,
        kept_batches: int | None = None,
        chance: random.Random | None = None,
        damage: Callable[[MemoryDisk], None] = lambda _: None,
        reported_mark: LogPosition = LOG_START,
        only_copy: bool = False,
    ) -> None:
        """Cut the power and restart. By default the index keeps all its unflushed batches."""
        self.storage.kill()
        await asyncio.sleep(0)
        self.disk = self.disk.crash(chance)
        damage(self.disk)
        kept = self.index.unflushed_batches if kept_batches is None else kept_batches
        self.index = MemoryIndex() if kept < 0 else self.index.crash(kept)
        self.storage = self._new()
        await self.storage.start(reported_mark, only_copy=only_copy)

    def add_nowait(self, add: AddRequest) -> asyncio.Future[Status]:
        future: asyncio.Future[Status] = asyncio.get_running_loop().create_future()
        self.storage.add(add, future.set_result)
        return future

    async def add(self, add: AddRequest) -> Status:
        async with asyncio.timeout(30):
            return await self.add_nowait(add)

    async def add_all(self, adds: Sequence[AddRequest]) -> list[Status]:
        """Store the adds as one request."""
        future: asyncio.Future[bytearray] = asyncio.get_running_loop().create_future()
        _, records = decode_add_records(memoryview(frame_of(adds)))
        self.storage.adds.store(records, future.set_result)
        async with asyncio.timeout(30):
            return [*map(Status, await future)]

    async def fill(self, count: int, *, ledger: int = LEDGER, first: int = 0) -> None:
        """Add `count` entries, and assert that all succeed."""
        futures = [
            self.add_nowait(request(entry, ledger=ledger, lac=entry - 1))
            for entry in range(first, first + count)
        ]
        assert set(await asyncio.gather(*futures)) <= {Status.OK}

    async def read(
        self,
        first: int,
        count: int = 1,
        *,
        ledger: int = LEDGER,
        fence: bool = False,
        max_bytes: int = 1 << 20,
    ) -> ReadReply:
        async with asyncio.timeout(30):
            return await self.storage.read(
                ReadRequest(LedgerId(ledger), EntryId(first), count, max_bytes, fence)
            )

    async def bodies(self, first: int, count: int, *, ledger: int = LEDGER) -> list[bytes]:
        return [e.body for e in (await self.read(first, count, ledger=ledger)).entries]

    async def read_lac(self, *, ledger: int = LEDGER, fence: bool = False) -> ReadLacReply:
        async with asyncio.timeout(30):
            return await self.storage.read_lac(ReadLacRequest(LedgerId(ledger), fence))

    async def indexed(self) -> None:
        """Wait until the index has every durable entry."""
        await eventually(lambda: not self.storage.indexer.waiting_bytes, pause_s=0)


@asynccontextmanager
async def harness(
    limits: BookieLimits = LIMITS, disk: MemoryDisk | None = None
) -> AsyncIterator[Harness]:
    """Yield a started harness, and kill its storage afterwards."""
    made = Harness(limits, disk)
    await made.storage.start()
    try:
        yield made
    finally:
        made.disk.gate.set()
        made.storage.kill()
        await asyncio.sleep(0)
