"""A real ext4 file system on a device whose chosen sectors cannot be read; needs root.

The device is a loop device. Its backing file is served over FUSE by another process, because
RocksDB holds the GIL while it reads. The two processes share one mapped byte for each sector.
"""

import ctypes.util
import errno
import mmap
import os
import re
import stat
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests import programs
from tests.support.waiting import eventually_blocking

SECTOR_BYTES = 512
BLOCK_BYTES = 4096
_COUNT_BYTES = 8
_BAD = b"\1"
_UNMOUNT_LIMIT_S = 30


class _Sectors:
    """The number of failed reads, followed by a byte for each sector that says if it is bad."""

    def __init__(self, file: Path) -> None:
        with file.open("r+b") as opened:
            self.shared = mmap.mmap(opened.fileno(), 0)

    @property
    def failed_reads(self) -> int:
        return int.from_bytes(self.shared[:_COUNT_BYTES])

    def mark(self, offset: int, length: int, *, bad: bool) -> None:
        start, end = self._span(offset, length)
        self.shared[start:end] = bytes([bad]) * (end - start)

    def check(self, offset: int, length: int) -> None:
        if self.shared.find(_BAD, *self._span(offset, length)) >= 0:
            self.shared[:_COUNT_BYTES] = (self.failed_reads + 1).to_bytes(_COUNT_BYTES)
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def _span(self, offset: int, length: int) -> tuple[int, int]:
        first, last = offset // SECTOR_BYTES, (offset + length - 1) // SECTOR_BYTES
        return _COUNT_BYTES + first, _COUNT_BYTES + last + 1


class FailingDevice:
    """The file system at `path`.

    A bad sector fails with EIO until `heal` is called or, as on a real drive, it is written again.
    """

    def __init__(self, path: Path, device: str, sectors: _Sectors, size_bytes: int) -> None:
        self.path = path
        self._device = device
        self._sectors = sectors
        self._size_bytes = size_bytes

    @property
    def failed_reads(self) -> int:
        return self._sectors.failed_reads

    def fail(self, file: Path, offset: int = 0, length: int = 1) -> None:
        """Fail the sectors that hold these bytes of a file, which may be open."""
        _drop_from_cache(file)
        listing = _run("filefrag", "-e", f"-b{SECTOR_BYTES}", file)
        found = False
        for extent in re.findall(r"^ *\d+: *(\d+)\.\. *(\d+): *(\d+)\.\.", listing, re.MULTILINE):
            first, last, physical = (int(sector) * SECTOR_BYTES for sector in extent)
            start, end = max(offset, first), min(offset + length, last + SECTOR_BYTES)
            if start < end:
                self._sectors.mark(physical + start - first, end - start, bad=True)
                found = True
        assert found, f"{file} has no sector at byte {offset}"

    def fail_entries(self, folder: Path) -> None:
        """Fail the list of a folder's files. This remounts, so no file may be open."""
        self.remount()  # otherwise the journal would write the sector again
        self.fail(folder)
        self.remount()

    def fail_inode(self, file: Path) -> None:
        """Make even `stat` of one file or folder fail. This remounts, so no file may be open."""
        number = file.stat().st_ino
        self.remount()
        place = _run("debugfs", "-R", f"imap <{number}>", self._device)
        block = int(re.search(r"located at block (\d+)", place)[1])
        self._sectors.mark(block * BLOCK_BYTES, 1, bad=True)
        self.remount()

    def heal(self) -> None:
        """Make all sectors readable, with the content that they had."""
        self._sectors.mark(0, self._size_bytes, bad=False)

    def remount(self) -> None:
        """Empty all caches of the file system, as a reboot does. No file may be open."""
        _unmount(self.path)
        self._mount()

    def _mount(self) -> None:
        self.path.mkdir()
        _run("blockdev", "--flushbufs", self._device)
        _run(
            "mount", "-o", "noatime,errors=continue,inode_readahead_blks=0", self._device, self.path
        )


@contextmanager
def failing_device(folder: Path, megabytes: int = 512) -> Iterator[FailingDevice]:
    """Create `folder` and mount a new file system below it, or skip the test."""
    _require_support()
    image, flags, served, path = (folder / name for name in ("image", "flags", "served", "mount"))
    size_bytes = megabytes << 20
    served.mkdir(parents=True)
    with ExitStack() as stack:
        for file, size in ((image, size_bytes), (flags, _COUNT_BYTES + size_bytes // SECTOR_BYTES)):
            file.touch()
            stack.callback(file.unlink)
            os.truncate(file, size)
        # An inode fills a block, so that it can fail alone.
        _run("mkfs.ext4", "-q", f"-b{BLOCK_BYTES}", f"-I{BLOCK_BYTES}", "-N2048", image)
        sectors = _Sectors(flags)
        stack.callback(sectors.shared.close)
        command = [sys.executable, "-m", __name__, image, flags, served, path]
        # In its own session, it outlives tests that are killed, and unmounts for them.
        server = subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True)
        stack.callback(_stop, server)
        eventually_blocking(served.is_mount)
        name = _run("losetup", "--find", "--show", served / "device").strip()
        device = FailingDevice(path, name, sectors, size_bytes)
        device._mount()
        stack.callback(device.heal)
        yield device


def _stop(server: subprocess.Popen) -> None:
    with server:
        try:
            server.communicate(timeout=_UNMOUNT_LIMIT_S)  # it ends once no file is open
        finally:
            server.kill()


def _require_support() -> None:
    if os.geteuid() != 0 or not all(map(os.path.exists, ("/dev/fuse", "/dev/loop-control"))):
        pytest.skip("a failing device needs root, FUSE and loop devices")
    missing = [name for name in ("losetup", "mkfs.ext4") if not programs.find(name)]
    if not ctypes.util.find_library("fuse3"):
        missing.append("libfuse3")
    if missing:
        programs.skip_for(*missing)


def _run(program: str, *arguments: str | Path) -> str:
    done = subprocess.run([programs.find(program), *arguments], capture_output=True, text=True)
    assert done.returncode == 0, f"{program} failed: {done.stderr}"
    return done.stdout


def _unmount(path: Path, *options: str) -> None:
    _run("umount", *options, path)
    path.rmdir()  # also ends the copies of the mount in the namespaces of other tests


def _drop_from_cache(file: Path) -> None:
    descriptor = os.open(file, os.O_RDONLY)
    try:
        os.fsync(descriptor)
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    finally:
        os.close(descriptor)


def _unmount_when_input_ends(served: Path, path: Path) -> None:
    sys.stdin.read()
    if path.is_mount():
        _unmount(path, "--lazy")
    for name in _run("losetup", "-nO", "NAME", "--associated", served / "device").split():
        _run("losetup", "--detach", name)
    _unmount(served, "--lazy")


def _serve(image: Path, flags: Path, served: Path, path: Path) -> None:
    import mfusepy  # loads libfuse

    descriptor, sectors = os.open(image, os.O_RDWR), _Sectors(flags)

    class OneFile(mfusepy.Operations):
        use_ns = True

        def getattr(self, path, fh=None):
            kind = stat.S_IFDIR if path == "/" else stat.S_IFREG
            return {"st_mode": kind | 0o700, "st_nlink": 1, "st_size": image.stat().st_size}

        def open(self, path, info):
            info.direct_io = True  # otherwise a second page cache would hide the errors
            return 0

        def read(self, path, size, offset, fh):
            sectors.check(offset, size)
            return os.pread(descriptor, size, offset)

        def write(self, path, data, offset, fh):
            sectors.mark(offset, len(data), bad=False)
            return os.pwrite(descriptor, data, offset)

    threading.Thread(target=_unmount_when_input_ends, args=(served, path), daemon=True).start()
    mfusepy.FUSE(OneFile(), str(served), raw_fi=True, foreground=True, nothreads=True)


if __name__ == "__main__":
    _serve(*map(Path, sys.argv[1:]))
