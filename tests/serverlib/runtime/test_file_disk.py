"""The real disk: durability calls, errors and names."""

import asyncio
import errno
import os
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from magnetar.errors import DiskFailure
from magnetar.runtime.disk import DiskFull
from serverlib.runtime import file_disk
from serverlib.runtime.file_disk import FREE_STEP_BYTES, FileDisk


def descriptors_in(folder: Path) -> int:
    """Count this process's descriptors of a folder and its files. Other threads close sockets."""
    count = 0
    for link in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            count += link.readlink().is_relative_to(folder)
    return count


async def test_appends_are_read_back_across_a_reopen(tmp_path: Path) -> None:
    disk = FileDisk(tmp_path)
    file = await disk.create("log-1")
    await file.append_and_sync([b"one", memoryview(b"two")])
    await file.append_and_sync([bytes([n % 256]) for n in range(3000)])
    await file.trim()
    file.close()
    again = await disk.open("log-1")
    assert again.size_bytes == 3006
    assert again.read_at(0, 6) == b"onetwo"
    assert again.read_at(3004, 100) == bytes([2998 % 256, 2999 % 256])
    disk.close()


async def test_names_are_sorted_and_by_folder(tmp_path: Path) -> None:
    disk = FileDisk(tmp_path)
    for name in ("log-2", "log-1", "other", "sub/log-3"):
        (await disk.create(name)).close()
    assert disk.names("log-") == ["log-1", "log-2"]
    assert disk.names("sub/") == ["sub/log-3"]
    disk.close()


async def test_names_outside_the_root_are_refused(tmp_path: Path) -> None:
    disk = FileDisk(tmp_path)
    with pytest.raises(ValueError):
        await disk.create("../escape")


async def test_a_removed_file_stays_readable_for_who_has_it_open(tmp_path: Path) -> None:
    disk = FileDisk(tmp_path)
    file = await disk.create("log-1")
    await file.append_and_sync([b"still here"])
    await disk.unlink("log-1")
    assert disk.names() == []
    assert file.read_at(0, 10) == b"still here"
    disk.close()


async def test_replace_is_atomic_and_read_sees_it(tmp_path: Path) -> None:
    disk = FileDisk(tmp_path)
    await disk.replace("cookie", b"a")
    await disk.replace("cookie", b"b")
    assert disk.read("cookie") == b"b"
    assert disk.names() == ["cookie"]
    with pytest.raises(FileNotFoundError):
        disk.read("nothing")
    disk.close()


def test_a_folder_belongs_to_one_process_at_a_time(tmp_path: Path) -> None:
    disk = FileDisk(tmp_path)
    with pytest.raises(DiskFailure, match="in use"):
        FileDisk(tmp_path)
    assert disk.names() == []
    disk.close()
    FileDisk(tmp_path).close()


async def test_a_disk_of_many_files_keeps_few_open(tmp_path: Path) -> None:
    disk = FileDisk(tmp_path, open_files=4)
    before = descriptors_in(tmp_path)
    files = [await disk.create(f"log-{number}") for number in range(20)]
    for number, file in enumerate(files):
        await file.append_and_sync([b"%d" % number])
    assert before < descriptors_in(tmp_path) <= before + 3 * 4
    assert [file.read_at(0, 10) for file in files] == [b"%d" % number for number in range(20)]
    await files[0].append_and_sync([b" again"])
    assert files[0].read_at(0, 10) == b"0 again"
    for file in files:
        file.close()
    assert descriptors_in(tmp_path) == before
    disk.close()


async def test_a_file_that_cannot_be_made_leaves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = FileDisk(tmp_path)
    (await disk.create("log-0")).close()
    opened = descriptors_in(tmp_path)

    def full(_descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(os, "fsync", full)
        for _ in range(3):
            with pytest.raises(DiskFull):
                await disk.create("log-1")
    assert descriptors_in(tmp_path) == opened
    assert disk.names("log-") == ["log-0"]
    disk.close()


async def test_appends_go_on_while_a_large_file_is_freed_in_steps(tmp_path, monkeypatch):
    disk, path = FileDisk(tmp_path), tmp_path / "old"
    log, loop, steps = await disk.create("log"), asyncio.get_running_loop(), []
    with path.open("wb") as old:
        old.truncate(3 * FREE_STEP_BYTES)

        def between_steps(_seconds):
            steps.append((path.exists(), os.fstat(old.fileno()).st_size // FREE_STEP_BYTES))
            asyncio.run_coroutine_threadsafe(log.append_and_sync([b"x"]), loop).result(30)

        monkeypatch.setattr(
            file_disk, "time", SimpleNamespace(monotonic=time.monotonic, sleep=between_steps)
        )
        await disk.unlink("old")

    assert steps == [(False, 2), (False, 1)]
    assert log.read_at(0, 9) == b"xx"
    disk.close()


@pytest.mark.parametrize("link", [os.link, os.symlink])
async def test_removing_a_file_leaves_its_other_name_whole(tmp_path, link):
    disk, backup = FileDisk(tmp_path / "disk"), tmp_path / "backup"
    with backup.open("wb") as file:
        file.truncate(3 * FREE_STEP_BYTES)
    link(backup, disk.root / "log")

    await disk.unlink("log")

    assert (disk.names(), backup.stat().st_size) == ([], 3 * FREE_STEP_BYTES)
    disk.close()
