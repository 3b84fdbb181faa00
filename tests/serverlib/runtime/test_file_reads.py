"""Reads of real files are merged, and do not wait for the device on the event loop."""

import asyncio
import errno
import os
import random
import threading
from contextlib import closing

import pytest

from serverlib.runtime import file_reads, page_loader
from serverlib.runtime.file_disk import FileDisk

CONTENT = random.Random(1).randbytes(1 << 20)
RANGES = [(offset, 500) for offset in range(0, 1_000_000, 5_000)]
EXPECTED = [CONTENT[offset : offset + length] for offset, length in RANGES]


@pytest.fixture
async def file(tmp_path):
    with closing(FileDisk(tmp_path)) as disk, closing(await disk.create("log")) as made:
        await made.append_and_sync([CONTENT])
        yield made


@pytest.fixture
def reading_threads(monkeypatch):
    threads = []

    def pread(*arguments, real=os.pread):
        threads.append(threading.current_thread())
        return real(*arguments)

    monkeypatch.setattr(os, "pread", pread)
    return threads


async def test_a_cold_page_cache_takes_few_reads_and_none_on_the_loop(file, reading_threads):
    await file.read_ranges(RANGES)  # the first read is direct
    os.posix_fadvise(file._descriptor, 0, 0, os.POSIX_FADV_DONTNEED)

    assert await file.read_ranges(RANGES) == EXPECTED

    assert 0 < len(reading_threads) <= 4
    assert threading.current_thread() not in reading_threads


async def test_ranges_may_be_unordered_or_pass_the_end(file):
    found = await file.read_ranges([(9, 2), (0, 10), (len(CONTENT) - 1, 5), (len(CONTENT) + 9, 1)])

    assert found == [CONTENT[9:11], CONTENT[:10], CONTENT[-1:], b""]


@pytest.fixture
def direct_reads(monkeypatch):
    paths = []

    def opened(path, flags, *mode, real=os.open):
        if flags & os.O_DIRECT:
            paths.append(path)
        return real(path, flags, *mode)

    monkeypatch.setattr(os, "open", opened)
    return paths


@pytest.mark.parametrize("offset", [0, 1, 4_095, len(CONTENT) - 100_000])
async def test_a_large_range_bypasses_the_page_cache_only_when_it_is_first_read(
    file, direct_reads, offset
):
    for _ in range(3):
        assert await file.read_ranges([(offset, 100_000)]) == [CONTENT[offset : offset + 100_000]]
        assert len(direct_reads) == 1


async def test_a_file_system_without_direct_reads_is_asked_once(file, direct_reads, monkeypatch):
    def refuse(descriptor, buffers, offset, flags=0):
        raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr(os, "preadv", refuse)
    for offset in (0, 100_000):
        assert await file.read_ranges([(offset, 100_000)]) == [CONTENT[offset : offset + 100_000]]
    assert len(direct_reads) == 1


async def test_writes_and_urgent_reads_pass_reads_that_give_way(file, monkeypatch):
    monkeypatch.setattr(file_reads, "_NO_WAIT", 0)
    monkeypatch.setattr(file._reads, "_writes_are_slow", lambda: True)

    with file._reads._one_at_a_time:
        reads = [asyncio.create_task(file.read_ranges(RANGES)) for _ in range(8)]
        await file.append_and_sync([b"new"])
        assert await file.read_ranges(RANGES, urgent=True) == EXPECTED
        assert not any(read.done() for read in reads)
        file.release_descriptor()

    assert await asyncio.gather(*reads) == [EXPECTED] * 8


@pytest.mark.parametrize(
    ("step_bytes", "writes_are_slow", "expected"),
    [(20_000, False, [1, 2, 3, 4]), (60_000, False, []), (20_000, True, [])],
)
async def test_dense_reads_load_each_following_window_once_but_not_the_end(
    file, monkeypatch, step_bytes, writes_are_slow, expected
):
    loader, window_bytes, loaded = file._reads._loader, 200_000, []
    monkeypatch.setattr(page_loader, "WINDOW_BYTES", window_bytes)
    monkeypatch.setattr(page_loader, "DENSE_BYTES", window_bytes * 3 // 4)
    monkeypatch.setattr(loader, "_writes_are_slow", lambda: writes_are_slow)

    def load(target, source, offset, length, real=os.sendfile):
        loaded.append((offset, real(target, source, offset, length)))

    monkeypatch.setattr(os, "sendfile", load)
    for offset in range(0, len(CONTENT), step_bytes):
        await file.read_ranges([(offset, 20_000)])
    loader.close()

    assert loaded == [(number * window_bytes, window_bytes) for number in expected]
