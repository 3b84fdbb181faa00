"""A quiet bookie frees its active file, and ordinary deletion copies little."""

import dataclasses
import random

import pytest

from bookie.compaction import Compactor
from magnetar.ids import LedgerId
from tests.bookie.harness import LIMITS, Harness, harness, request

MIB = 1 << 20
ENTRY_BYTES = MIB // 8


async def write(it: Harness, ledger: int, size_bytes: int) -> None:
    for entry in range(size_bytes // ENTRY_BYTES):
        await it.add(request(entry, bytes(ENTRY_BYTES), ledger=ledger))


async def delete(it: Harness, ledger: int) -> None:
    assert await it.storage.states.delete_ledger(LedgerId(ledger))


async def moved_bytes(compactor: Compactor, rounds: int = 3) -> int:
    return sum([(await compactor.compact()).moved_bytes for _ in range(rounds)])


async def test_a_quiet_bookie_frees_an_active_file_that_is_mostly_deleted() -> None:
    async with harness() as it:
        await it.fill(3, ledger=1)
        await write(it, 2, 2 * MIB)
        await delete(it, 2)

        assert await moved_bytes(Compactor(it.storage, random.Random(1))) < 1_000

        assert it.storage.files.total_bytes() < 10_000
        await it.crash(kept_batches=-1)
        assert len(await it.bodies(0, 10, ledger=1)) == 3


@pytest.mark.parametrize("file_bytes", [4 * MIB, 256 * MIB])
async def test_ordinary_deletion_rewrites_no_file_that_is_mostly_live(file_bytes: int) -> None:
    async with harness(dataclasses.replace(LIMITS, file_bytes=file_bytes)) as it:
        for number in range(4):
            await write(it, 10 + number, 3 * MIB)
            await write(it, number, MIB)
        names = it.disk.names()
        for number in range(4):
            await delete(it, number)

        assert await moved_bytes(Compactor(it.storage, random.Random(1))) == 0
        assert {*names} <= {*it.disk.names()}


async def test_a_busy_bookie_does_not_end_its_file_early() -> None:
    async with harness() as it:
        compactor, names = Compactor(it.storage, random.Random(1)), it.disk.names()
        await write(it, 0, 2 * MIB)
        for ledger in range(1, 6):
            await write(it, ledger, 2 * MIB)
            await delete(it, ledger - 1)

            assert await moved_bytes(compactor, rounds=1) == 0
        assert it.disk.names() == names


async def test_a_quiet_bookie_copies_less_than_it_frees() -> None:
    async with harness() as it:
        compactor, copied_bytes = Compactor(it.storage, random.Random(1)), 0
        for ledger in range(8):
            await write(it, 10 + ledger, MIB)
            await write(it, ledger, MIB + ENTRY_BYTES)
            await delete(it, ledger)
            copied_bytes += await moved_bytes(compactor)

        assert 8 * MIB < copied_bytes < 8 * (MIB + ENTRY_BYTES)


async def test_tombstones_do_not_make_a_bookie_begin_one_file_after_another(monkeypatch) -> None:
    monkeypatch.setattr("bookie.compaction._MIN_DEAD_BYTES_TO_ROLL", 1_000)
    async with harness() as it:
        await write(it, 0, MIB)
        for ledger in range(100):
            await delete(it, ledger)
        compactor = Compactor(it.storage, random.Random(1))
        await moved_bytes(compactor)
        names = it.disk.names()

        await moved_bytes(compactor)

        assert 1_000 < it.storage.files.total_bytes() < MIB
        assert it.disk.names() == names
