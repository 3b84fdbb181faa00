"""A bookie's storage on a real disk, and a program that writes to it until it is killed."""

import asyncio
import random
import sys
from pathlib import Path

from bookie.index import Index
from bookie.limits import BookieLimits
from bookie.rocks_index import RocksIndex
from bookie.storage import BookieStorage
from ledger.wire import AddRequest, Status
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import SystemClock
from serverlib.runtime.file_disk import FileDisk

LIMITS = BookieLimits(read_only_below_bytes=0, reserve_bytes=0, file_bytes=1 << 20, cache_bytes=0)


def body(entry: int) -> bytes:
    return entry.to_bytes(8, "big") * (16 + entry % 100)


def make(folder: Path) -> tuple[FileDisk, Index, BookieStorage]:
    disk, index = FileDisk(folder / "log"), RocksIndex(folder / "index")
    storage = BookieStorage(disk, index, SystemClock(), random.Random(1), LIMITS)
    return disk, index, storage


async def write_for_ever(folder: Path) -> None:
    """Print the number of each entry once it is acknowledged."""
    _, _, storage = make(folder)
    await storage.start()
    entry, in_flight = 0, asyncio.Semaphore(50)

    def acknowledged(status: Status, number: int) -> None:
        assert status is Status.OK
        in_flight.release()
        sys.stdout.write(f"{number}\n")
        sys.stdout.flush()

    while True:
        await in_flight.acquire()
        number = entry
        request = AddRequest.make(LedgerId(1), EntryId(number), EntryId(-1), body(number))
        storage.add(request, lambda status, number=number: acknowledged(status, number))  # type: ignore[misc]
        entry += 1
