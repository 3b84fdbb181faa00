"""Arranges the appends to a file as writes of whole sectors, without doing any I/O (R25).

    | earlier sectors | tail | appended bytes | zeros |
                      '---------- one write ----------'

The *tail* is the used part of the last sector, which is written again unchanged. The zeros fill the
write's last sector. A write that makes the file longer must also sync the file's size, so after
small appends it adds more zeros, into which the next appends fit.

A write with `O_DSYNC` needs only one system call. But some kernels sync before they store a new
size, and some file systems ignore the flag. Such writes are followed by a sync instead (R30).
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from magnetar.runtime.network import Buffer

SMALL_APPEND_BYTES: Final = 16 << 10
"""From this size on, writing each byte twice costs more than a sync of the metadata."""
MAX_ZEROED_BYTES: Final = 256 << 10
MAX_SECTOR_BYTES: Final = 64 << 10
_ZEROS: Final = memoryview(bytes(MAX_ZEROED_BYTES + MAX_SECTOR_BYTES))


class SectorWrite(NamedTuple):
    """A write that starts and stops at the boundaries of sectors."""

    offset: int
    parts: list[Buffer]
    end: int
    """The offset after the appended bytes."""
    stop: int
    """The offset after the zeros."""
    needs_sync: bool
    """Whether a sync must follow, because `O_DSYNC` would not make the write durable."""


class AppendLayout:
    """The end of a file that is being appended to."""

    def __init__(
        self, sector_bytes: int, size_bytes: int, tail: bytes, *, obeys_dsync: bool = True
    ) -> None:
        assert len(tail) == size_bytes % sector_bytes, "the tail is the used part of a sector"
        self.sector_bytes = sector_bytes
        self.size_bytes = size_bytes
        """The file's length without the zeros."""
        self._tail = tail
        self._obeys_dsync = obeys_dsync
        self._zeroed_until = size_bytes
        self._small_bytes = 0
        """The bytes appended since the last large append. No write has more zeros than this."""

    def arrange(self, parts: Sequence[Buffer]) -> SectorWrite:
        """Return the write that appends the parts."""
        sector_bytes, added_bytes = self.sector_bytes, sum(map(len, parts))
        end = self.size_bytes + added_bytes
        stop = end + -end % sector_bytes
        lengthens = stop > self._zeroed_until
        if lengthens and added_bytes < SMALL_APPEND_BYTES:
            stop += min(self._small_bytes, MAX_ZEROED_BYTES) // sector_bytes * sector_bytes
        offset = self.size_bytes - len(self._tail)
        written = [self._tail, *parts, _ZEROS[: stop - end]]
        return SectorWrite(offset, written, end, stop, lengthens or not self._obeys_dsync)

    def written(self, write: SectorWrite) -> None:
        """Move the end past a write that is durable."""
        _, parts, end, stop, _ = write
        tail, tail_bytes, number = b"", end % self.sector_bytes, len(parts) - 1
        while missing_bytes := tail_bytes - len(tail):
            number -= 1
            tail = bytes(parts[number][-missing_bytes:]) + tail
        added_bytes = end - self.size_bytes
        is_small = added_bytes < SMALL_APPEND_BYTES
        self._small_bytes = self._small_bytes + added_bytes if is_small else 0
        self._tail, self.size_bytes = tail, end
        if stop > self._zeroed_until:
            self._zeroed_until = stop

    def rolled_back(self) -> None:
        """Note that a full disk has cost the file its zeros. The next write has the fewest."""
        self._zeroed_until, self._small_bytes = self.size_bytes, 0
