"""No read error, lasting or passing, makes compaction lose a live entry or a ledger's state."""

import dataclasses
import random
from collections.abc import Callable
from contextlib import suppress
from itertools import count

import pytest

from bookie.compaction import Compactor
from ledger.wire import Status
from magnetar.errors import CorruptRecord, StorageError
from magnetar.ids import LedgerId
from tests.bookie.harness import LIMITS, Harness, harness, request
from tests.bookie.memory_disk import MemoryFile

UNCACHED = dataclasses.replace(LIMITS, cache_bytes=0)
LIVE, FENCED, DELETED = 1, 2, 3
READ_AT = MemoryFile.read_at


def fail_reads(monkeypatch, is_failing: Callable[[int, int], bool]) -> None:
    def read_at(file: MemoryFile, offset: int, length: int) -> bytes:
        if is_failing(offset, length):
            raise CorruptRecord("Input/output error")
        return READ_AT(file, offset, length)

    monkeypatch.setattr(MemoryFile, "read_at", read_at)


async def mostly_deleted_file(it: Harness, *, restart: bool) -> str:
    """Return a finished file. After a restart, compaction scans it instead of using the index."""
    await it.read(0, ledger=FENCED, fence=True)
    for entry in range(3):
        await it.fill(1, ledger=LIVE, first=entry)
        await it.add(request(entry, bytes(3_000), ledger=DELETED))
    (name,) = it.disk.names("log-")
    it.storage.log.roll_soon()
    assert await it.storage.states.delete_ledger(LedgerId(DELETED))
    await it.indexed()
    if restart:
        await it.crash()
    return name


async def compact_then_heal(it: Harness, name: str, monkeypatch) -> None:
    compactor = Compactor(it.storage, random.Random(1))
    with suppress(StorageError):
        await compactor.compact()
    monkeypatch.undo()
    await compactor.compact()

    assert name not in it.disk.names()
    await it.crash(kept_batches=-1)
    assert not it.storage.states.node_state.in_limbo
    assert await it.bodies(0, 9, ledger=LIVE) == [request(x, ledger=LIVE).body for x in range(3)]
    assert await it.add(request(0, ledger=FENCED)) is Status.FENCED
    assert (await it.read(0, ledger=DELETED)).status is Status.NO_LEDGER


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("failures", [1, 2, 3, 1_000])
async def test_errors_from_any_read_on_lose_nothing(monkeypatch, restart, failures) -> None:
    for first in range(12):
        async with harness(UNCACHED) as it:
            name = await mostly_deleted_file(it, restart=restart)
            reads, failing = count(), range(first, first + failures)
            fail_reads(monkeypatch, lambda *_, reads=reads, failing=failing: next(reads) in failing)

            await compact_then_heal(it, name, monkeypatch)


@pytest.mark.parametrize("restart", [False, True])
async def test_any_unreadable_sector_loses_nothing(monkeypatch, restart) -> None:
    for bad in range(0, 10_240, 512):
        async with harness(UNCACHED) as it:
            name = await mostly_deleted_file(it, restart=restart)
            fail_reads(monkeypatch, lambda at, size, bad=bad: at < bad + 512 and bad < at + size)

            await compact_then_heal(it, name, monkeypatch)
