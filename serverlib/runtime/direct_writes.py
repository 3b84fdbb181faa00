"""Writes whole sectors to a file, durably and past the page cache (R30).

All calls block, and raise OSError. Where the file system or the operating system has no direct
writes, the same writes go through the page cache.
"""

import errno
import fcntl
import mmap
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from magnetar.runtime.file_sync import sync_data
from serverlib.runtime.append_layout import MAX_SECTOR_BYTES, SectorWrite

BUFFER_BYTES: Final = 9 << 20
"""Room for a bookie's largest ordinary commit. Anything larger takes several system calls."""
_USUAL_SECTOR_BYTES: Final = 4096
_BLOCK_DEVICES: Final = Path("/sys/dev/block")
_MOUNTS: Final = Path("/proc/self/mountinfo")
_DIRECT: Final[int] = getattr(os, "O_DIRECT", 0)


def aligned_buffer() -> memoryview:
    """Return memory that starts at a page. Only the pages that get used are allocated."""
    return memoryview(mmap.mmap(-1, BUFFER_BYTES, flags=mmap.MAP_PRIVATE))


def sector_bytes_of(device: int) -> int:
    """Return the size to which writes to this device are aligned.

    A device accepts its logical sectors, but must read a physical sector to change a part of it.
    Overlays, network file systems and macOS name no device, and get a size that suits nearly all.
    """
    folder = _BLOCK_DEVICES / f"{os.major(device)}:{os.minor(device)}"
    for queue in (folder / "queue", folder / "../queue"):  # a partition has that of its disk
        with suppress(OSError, ValueError):
            logical = int((queue / "logical_block_size").read_text())
            physical = int((queue / "physical_block_size").read_text())
            if 0 < logical <= MAX_SECTOR_BYTES:
                return max(logical, min(physical, _USUAL_SECTOR_BYTES))
    return _USUAL_SECTOR_BYTES


def obeys_dsync(device: int) -> bool:
    """Return whether Linux itself runs the file system, on a block device.

    FUSE may only pass `O_DSYNC` on, and on macOS that flag leaves the data in the drive's cache.
    """
    number = f"{os.major(device)}:{os.minor(device)}"
    try:
        mounts = _MOUNTS.read_text(errors="replace").splitlines()
    except OSError:
        return False
    is_fuse = any(f" {number} " in mount and " - fuseblk" in mount for mount in mounts)
    return (_BLOCK_DEVICES / number).exists() and not is_fuse


class DirectWriter:
    """Writes to one file. Writers may share one buffer."""

    def __init__(self, path: Path, buffer: memoryview) -> None:
        self._buffer = buffer
        self._plain = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            self._synchronous = os.open(path, os.O_WRONLY | os.O_DSYNC | os.O_CLOEXEC)
        except OSError:
            os.close(self._plain)
            raise
        self._is_direct = False
        with suppress(OSError):  # the file system has no direct writes
            self._set_direct(bool(_DIRECT))

    def write(self, write: SectorWrite) -> None:
        """Copy the parts to aligned memory, and write them. `complete` must follow."""
        descriptor = self._plain if write.needs_sync else self._synchronous
        buffer, offset, used = self._buffer, write.offset, 0
        for part in write.parts:
            while (end := used + len(part)) > BUFFER_BYTES:
                whole, room = memoryview(part), BUFFER_BYTES - used
                buffer[used:], part = whole[:room], whole[room:]
                self._write_fully(descriptor, buffer, offset)
                offset, used = offset + BUFFER_BYTES, 0
            buffer[used:end] = part
            used = end
        self._write_fully(descriptor, buffer[:used], offset)

    def complete(self, write: SectorWrite) -> None:
        """Make the write durable. Unlike the write itself, this must not be tried again."""
        if write.needs_sync:
            sync_data(self._plain)

    def close(self) -> None:
        os.close(self._plain)
        os.close(self._synchronous)
        self._plain = self._synchronous = -1

    def _write_fully(self, descriptor: int, data: memoryview, offset: int) -> None:
        while data:
            try:
                count = os.pwrite(descriptor, data, offset)
            except OSError as error:
                if error.errno != errno.EINVAL or not self._is_direct:
                    raise
                # The file system wants another alignment, or a short write has ended in a sector.
                self._set_direct(False)
            else:
                data, offset = data[count:], offset + count

    def _set_direct(self, is_direct: bool) -> None:
        for descriptor in (self._plain, self._synchronous):
            flags = fcntl.fcntl(descriptor, fcntl.F_GETFL) & ~_DIRECT
            fcntl.fcntl(descriptor, fcntl.F_SETFL, flags | _DIRECT if is_direct else flags)
        self._is_direct = is_direct
