"""An append is one durable write of whole sectors, whatever the file system does (R25, R30)."""

import errno
import fcntl
import os
import random
from contextlib import closing

import pytest

from magnetar.errors import DiskFailure
from magnetar.runtime.disk import DiskFull
from serverlib.runtime import direct_writes
from serverlib.runtime.append_layout import MAX_ZEROED_BYTES, SMALL_APPEND_BYTES, AppendLayout
from serverlib.runtime.direct_writes import sector_bytes_of
from serverlib.runtime.file_disk import FileDisk

REAL_WRITE = os.pwrite


@pytest.fixture
async def file(tmp_path):
    with closing(FileDisk(tmp_path)) as disk, closing(await disk.create("log")) as made:
        yield made


def flags_of(descriptor):
    return fcntl.fcntl(descriptor, fcntl.F_GETFL)


def limit_size(monkeypatch, max_bytes):
    """Let the disk fill up when the file has this size, in the middle of a write."""

    def write(descriptor, data, offset):
        if offset >= max_bytes:
            raise OSError(errno.ENOSPC, "No space left on device")
        return REAL_WRITE(descriptor, data[: max_bytes - offset], offset)

    monkeypatch.setattr(os, "pwrite", write)


def lay_out(sizes):
    """Return the number of writes that grow the file, and the most zeros behind its end."""
    layout, length, growths, most_zeros = AppendLayout(512, 0, b""), 0, 0, 0
    for size in sizes:
        layout.written(write := layout.arrange([bytes(size)]))
        growths += write.stop > length
        length, most_zeros = max(length, write.stop), max(most_zeros, write.stop - write.end)
    return growths, most_zeros


@pytest.mark.parametrize("sector_bytes", [512, 4096])
def test_every_write_has_whole_sectors_and_changes_no_earlier_byte(sector_bytes):
    chance, layout = random.Random(1), AppendLayout(sector_bytes, 0, b"")
    appended, image = bytearray(), bytearray()
    for _ in range(300):
        sizes = chance.choices([0, 1, 56, 512, 700, SMALL_APPEND_BYTES], [4, 4, 4, 4, 4, 1], k=3)
        parts = [memoryview(chance.randbytes(size)) for size in sizes]
        write = layout.arrange(parts)
        data = b"".join(write.parts)
        assert (write.offset % sector_bytes, len(data) % sector_bytes) == (0, 0)
        image[write.offset : write.stop] = data
        layout.written(write)
        appended += b"".join(parts)
        assert image == appended.ljust(len(image), b"\0")


def test_small_appends_seldom_grow_the_file_and_large_ones_get_no_zeroed_space():
    growths, most_zeros = lay_out([1000] * 3000)
    assert growths < 25
    assert most_zeros < MAX_ZEROED_BYTES + 512
    assert lay_out([1000] * 300 + [SMALL_APPEND_BYTES] * 30)[0] > 15
    assert lay_out([SMALL_APPEND_BYTES + 1, 1000] * 50)[1] < 512


@pytest.mark.parametrize(
    ("queue", "logical", "physical", "expected"),
    [
        ("disk/part/queue", 512, 512, 512),
        ("disk/queue", 512, 4096, 4096),
        ("disk/queue", 512, 1 << 20, 4096),
        ("disk/queue", 16384, 16384, 16384),
        ("disk/queue", 0, 0, 4096),
        ("other/queue", 512, 512, 4096),
    ],
)
def test_the_alignment_is_that_of_the_device(
    tmp_path, monkeypatch, queue, logical, physical, expected
):
    monkeypatch.setattr(direct_writes, "_BLOCK_DEVICES", tmp_path)
    (tmp_path / "disk/part").mkdir(parents=True)
    (tmp_path / "8:1").symlink_to("disk/part")
    (tmp_path / queue).mkdir(parents=True)
    (tmp_path / queue / "logical_block_size").write_text(f"{logical}\n")
    (tmp_path / queue / "physical_block_size").write_text(f"{physical}\n")

    assert sector_bytes_of(os.makedev(8, 1)) == expected


@pytest.fixture
def mount(tmp_path, monkeypatch):
    """Return a function that says what the system knows about the device of `tmp_path`."""
    device = tmp_path.stat().st_dev
    number = f"{os.major(device)}:{os.minor(device)}"
    monkeypatch.setattr(direct_writes, "_BLOCK_DEVICES", tmp_path / "block")
    monkeypatch.setattr(direct_writes, "_MOUNTS", tmp_path / "mounts")

    def describe(kind, has_device):
        (tmp_path / "mounts").write_text(f"25 1 {number} / /data rw shared:1 - {kind} /dev/x rw\n")
        if has_device:
            (tmp_path / "block" / number).mkdir(parents=True)

    return describe


async def calls_of_appends(file, monkeypatch, sizes):
    """Return for each append whether it has made the file longer, and its calls."""
    calls, appends = [], []

    def write(descriptor, *arguments):
        calls.append("synchronous write" if flags_of(descriptor) & os.O_DSYNC else "write")
        return REAL_WRITE(descriptor, *arguments)

    monkeypatch.setattr(os, "pwrite", write)
    monkeypatch.setattr(os, "fdatasync", lambda _: calls.append("sync"))
    for number, size in enumerate(sizes):
        before = file._path.stat().st_size
        await file.append_and_sync([bytes([number]) * size])
        assert file.read_at(file.size_bytes - 1, 10) == bytes([number]), "the cache is not stale"
        appends.append((file._path.stat().st_size > before, *calls))
        calls.clear()
    return appends


async def test_R30_on_a_block_device_only_a_longer_file_needs_a_sync(file, mount, monkeypatch):
    mount("ext4", has_device=True)

    appends = await calls_of_appends(file, monkeypatch, [300] * 100 + [20_000] * 5 + [300] * 20)

    assert set(appends) == {(True, "write", "sync"), (False, "synchronous write")}


@pytest.mark.parametrize(("kind", "has_device"), [("fuse.s3", False), ("fuseblk", True)])
async def test_R30_other_file_systems_are_asked_to_sync_each_write(
    file, mount, monkeypatch, kind, has_device
):
    mount(kind, has_device)

    appends = await calls_of_appends(file, monkeypatch, [300] * 50)

    assert set(appends) == {(True, "write", "sync"), (False, "write", "sync")}


async def test_writes_are_direct_where_possible(file, tmp_path, monkeypatch):
    try:
        os.close(os.open(tmp_path / "log", os.O_RDONLY | os.O_DIRECT))
        expected = os.O_DIRECT
    except OSError:
        expected = 0
    flags = []

    def write(descriptor, *arguments):
        flags.append(flags_of(descriptor) & os.O_DIRECT)
        return REAL_WRITE(descriptor, *arguments)

    monkeypatch.setattr(os, "pwrite", write)
    for _ in range(20):
        await file.append_and_sync([b"m" * 300])

    assert flags == [expected] * 20


async def test_a_read_that_the_page_cache_fails_goes_to_the_device(file, tmp_path, monkeypatch):
    await file.append_and_sync([content := random.Random(1).randbytes(3 << 20)])
    try:
        os.close(os.open(tmp_path / "log", os.O_RDONLY | os.O_DIRECT))
    except OSError:
        pytest.skip("this file system has no direct reads")

    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, "pread", fail)

    assert file.read_at(5, 4 << 20) == content[5:]
    assert await file.read_ranges([(70_000, 100)]) == [content[70_000:70_100]]


@pytest.mark.parametrize("refused_call", ["fcntl", "pwrite"])
async def test_a_file_system_that_refuses_direct_writes_gets_cached_ones(
    file, monkeypatch, refused_call
):
    real_control = fcntl.fcntl

    def control(descriptor, command, flags=0):
        if refused_call == "fcntl" and flags & os.O_DIRECT:
            raise OSError(errno.EINVAL, "Invalid argument")
        return real_control(descriptor, command, flags)

    def write(descriptor, *arguments):
        if flags_of(descriptor) & os.O_DIRECT:
            raise OSError(errno.EINVAL, "Invalid argument")
        return REAL_WRITE(descriptor, *arguments)

    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "pwrite", write)
    await file.append_and_sync([b"one"])
    await file.append_and_sync([b"two"])

    assert file.read_at(0, 100) == b"onetwo"


async def test_an_append_may_be_larger_than_the_buffer(tmp_path, monkeypatch):
    monkeypatch.setattr(direct_writes, "BUFFER_BYTES", 8192)
    parts = [random.Random(size).randbytes(size) for size in (100, 8092, 30_000, 5)]
    with closing(FileDisk(tmp_path)) as disk, closing(await disk.create("log")) as file:
        for _ in range(2):
            await file.append_and_sync(parts)
        await file.trim()

    assert (tmp_path / "log").read_bytes() == b"".join(parts) * 2


@pytest.mark.parametrize("most_bytes", [4096, 1000])
async def test_a_short_write_is_finished(file, monkeypatch, most_bytes):
    def write(descriptor, data, offset):
        return REAL_WRITE(descriptor, data[:most_bytes], offset)

    monkeypatch.setattr(os, "pwrite", write)
    await file.append_and_sync([b"one" * 3000, b"two"])

    assert file.read_at(0, 10_000) == b"one" * 3000 + b"two"


async def test_a_disk_that_fills_while_zeroing_takes_every_append_that_fits(
    file, tmp_path, monkeypatch
):
    limit_size(monkeypatch, 20_480)
    for _ in range(20):
        await file.append_and_sync([b"k" * 1000])

    with pytest.raises(DiskFull):
        await file.append_and_sync([b"x" * 1000])

    assert (tmp_path / "log").read_bytes() == b"k" * 20_000, "nothing of the failed write is kept"
    await file.append_and_sync([b"+more"])
    assert (tmp_path / "log").read_bytes().rstrip(b"\0") == b"k" * 20_000 + b"+more"


async def test_a_failed_write_is_fatal_and_never_tried_again(file, monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, "the device is gone")

    with monkeypatch.context() as patched:
        patched.setattr(os, "pwrite", fail)
        with pytest.raises(DiskFailure):
            await file.append_and_sync([b"lost?"])
    with pytest.raises(DiskFailure):
        await file.append_and_sync([b"never"])


async def test_macos_flushes_the_drive_after_each_write_and_a_failure_is_fatal(
    file, mount, monkeypatch
):
    real_control, flushed = fcntl.fcntl, []

    def control(descriptor, command, *arguments):
        if command != 51:
            return real_control(descriptor, command, *arguments)
        if flushed:
            raise OSError(errno.ENOSPC, "No space left on device")
        flushed.append(file._path.read_bytes()[:3])
        return 0

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    await file.append_and_sync([b"one"])

    assert flushed == [b"one"]
    with pytest.raises(DiskFailure):
        await file.append_and_sync([b"two"])
