"""Zeros and torn writes are not taken for damage, nor damage for them (R25)."""

import asyncio
import errno
import os
import random
from contextlib import closing
from dataclasses import replace
from itertools import product
from pathlib import Path

import pytest

from bookie.log_files import file_name
from bookie.storage import BookieStorage
from ledger.wire import Status
from magnetar.runtime.clock import SystemClock
from server.tools.log_scan import scan_folder
from serverlib.runtime.file_disk import FileDisk
from tests.bookie.harness import LIMITS, Harness, harness, request
from tests.bookie.memory_disk import SECTOR_BYTES, MemoryDisk, MemoryFile
from tests.sim.memory_index import MemoryIndex

QUIET = replace(LIMITS, idle_mark_s=60, cache_bytes=0)


async def add_each(it: Harness, entries: range) -> None:
    for entry in entries:
        assert await it.add(request(entry)) is Status.OK


def zero_from(disk: MemoryDisk, name: str, offset: int) -> None:
    content = disk.files[name].content
    content[offset:] = bytes(len(content) - offset)


async def restarted_on(files: dict[str, bytes]) -> Harness:
    """Start a bookie without an index on these files."""
    it = Harness(QUIET)
    for name, content in files.items():
        it.disk.files[name] = MemoryFile(it.disk, name)
        it.disk.files[name].content += content
    await it.storage.start()
    return it


@pytest.mark.parametrize("ends_in_zeros", [False, True])
@pytest.mark.parametrize("has_index", [False, True])
async def test_R25_zeroed_space_is_neither_damaged_nor_torn(ends_in_zeros, has_index) -> None:
    body = bytes(600) if ends_in_zeros else b"last"
    async with harness(QUIET) as it:
        await it.add(request(0, body))
        await it.indexed()

        await it.crash(kept_batches=None if has_index else -1)

        outcome = it.storage.outcome
        assert (outcome.torn, outcome.corrupt, outcome.limbo) == ([], [], False)
        assert await it.bodies(0, 1) == [body]


@pytest.mark.parametrize("reached", [*product([False, True], repeat=4)], ids=str)
async def test_R25_any_sectors_of_a_write_may_have_reached_the_disk(reached) -> None:
    bodies = [bytes([entry]) * 500 for entry in (3, 4, 5)]
    async with harness(QUIET) as it:
        await add_each(it, range(3))
        ((name, file),) = it.disk.files.items()
        start = file.size_bytes
        await it.add_all([request(entry, body) for entry, body in enumerate(bodies, 3)])
        image = file.content + bytes(4096)
    first = start // SECTOR_BYTES
    for sector, has_reached in enumerate(reached, first):
        if not has_reached:
            lost = range(max(sector * SECTOR_BYTES, start), (sector + 1) * SECTOR_BYTES)
            image[lost.start : lost.stop] = bytes(len(lost))

    it = await restarted_on({name: image})

    for _ in range(2):
        assert not it.storage.outcome.limbo
        assert await it.bodies(0, 3) == [request(entry).body for entry in range(3)]
        for entry, body in enumerate(bodies, 3):
            reply = await it.read(entry)
            assert reply.status is Status.NO_ENTRY or reply.entries[0].body == body
        await it.crash(kept_batches=-1)
    await it.storage.stop()


async def test_R25_the_zeroed_end_of_a_finished_file_is_a_loss() -> None:
    async with harness(QUIET) as it:
        await add_each(it, range(3))
        file_id, offset = it.storage.log.durable
        await add_each(it, range(3, 5))
        it.storage.log.roll_soon()
        await add_each(it, range(5, 7))

        await it.crash(
            kept_batches=-1, damage=lambda disk: zero_from(disk, file_name(file_id), offset)
        )

        assert (await it.read(4)).status is Status.UNKNOWN


@pytest.mark.parametrize("kept_bytes", [0, 30, 60])
async def test_R25_zeros_where_the_index_has_commits_are_a_loss(kept_bytes: int) -> None:
    async with harness(QUIET) as it:
        await add_each(it, range(3))
        file_id, offset = it.storage.log.durable
        await add_each(it, range(3, 5))
        await it.indexed()

        await it.crash(damage=lambda disk: zero_from(disk, file_name(file_id), offset + kept_bytes))

        assert (await it.read(5)).status is Status.UNKNOWN


async def test_R25_zeros_before_the_reported_mark_are_a_loss() -> None:
    async with harness(QUIET) as it:
        await add_each(it, range(3))
        file_id, offset = it.storage.log.durable
        await add_each(it, range(3, 5))
        reported = it.storage.log.durable
    it = Harness(QUIET, it.disk.crash())
    zero_from(it.disk, file_name(file_id), offset)

    await it.storage.start(reported)

    assert (await it.read(4)).status is Status.UNKNOWN
    await it.storage.stop()


def on_real_files(disk: FileDisk) -> Harness:
    it = Harness()
    it.storage = BookieStorage(disk, MemoryIndex(), SystemClock(), random.Random(1), QUIET)
    return it


async def test_R25_only_the_file_in_use_has_zeros_and_a_scan_ignores_only_those(
    tmp_path: Path,
) -> None:
    with closing(FileDisk(tmp_path)) as disk:
        it = on_real_files(disk)
        await it.storage.start()
        await add_each(it, range(3))
        file_id, offset = it.storage.log.durable
        await add_each(it, range(3, 5))
        it.storage.log.roll_soon()
        await add_each(it, range(5, 10))
        files = it.storage.files
        zeros = [
            (tmp_path / file_name(one)).stat().st_size - files[one].size_bytes
            for one in files.ids()
        ]
        it.storage.kill()
        files.close()
    report = await scan_folder(tmp_path)
    finished = tmp_path / file_name(file_id)
    finished.write_bytes(finished.read_bytes()[:offset].ljust(finished.stat().st_size, b"\0"))

    assert [count > 0 for count in zeros] == [False, True]
    assert (report.damaged, report.torn, report.ledgers[0].entries) == ([], [], 10)
    assert [flaw.offset for flaw in (await scan_folder(tmp_path)).damaged] == [offset]


async def test_R25_a_stop_leaves_no_zeros(tmp_path: Path) -> None:
    with closing(FileDisk(tmp_path)) as disk:
        it = on_real_files(disk)
        await it.storage.start()
        await add_each(it, range(3))
        await it.storage.stop()

    file_id, end = it.storage.log.durable
    assert (tmp_path / file_name(file_id)).stat().st_size == end


async def test_R25_a_crash_at_any_write_of_a_filling_disk_loses_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    max_bytes, real_write, acknowledged = 20_480, os.pwrite, 0
    crashes: list[tuple[int, bytes]] = []
    path = tmp_path / "log-000000000001"

    def write(descriptor: int, data: memoryview, offset: int) -> int:
        crashes.append((acknowledged, path.read_bytes()))
        if offset >= max_bytes:
            raise OSError(errno.ENOSPC, "No space left on device")
        return real_write(descriptor, data[: max_bytes - offset], offset)

    with closing(FileDisk(tmp_path)) as disk:
        it = on_real_files(disk)
        await it.storage.start()
        monkeypatch.setattr(os, "pwrite", write)
        while (status := await it.add(request(acknowledged, b"x" * 2000))) is Status.OK:
            acknowledged += 1
        await asyncio.wait_for(it.storage.stop(), 30)

    assert (status, acknowledged) == (Status.READ_ONLY, 9)
    for count, image in crashes:
        it = await restarted_on({path.name: image})
        assert not it.storage.outcome.limbo
        assert len(await it.bodies(0, 100)) >= count
        await it.storage.stop()


async def test_recent_entries_are_read_without_the_disk() -> None:
    async with harness() as it:
        await it.fill(10)
        await it.add(request(10, recovery=True))
        await it.indexed()
        it.disk.unreadable = True

        assert len(await it.bodies(0, 11)) == 11
        assert (await it.read(10, fence=True)).status is Status.OK
