"""Reads large ranges of files past the page cache.

Most of a backlog is read once, and loading it into the page cache costs several times as much
processor time as the read itself. What is read again goes through the page cache, so that many
subscriptions do not each load the device.
"""

import errno
import mmap
import os
import threading
from pathlib import Path
from typing import Final

from cachetools import LRUCache

MIN_DIRECT_BYTES: Final = 64 << 10
"""Smaller reads gain more from the neighbours that the page cache loads with them."""
_WINDOW_BYTES: Final = 4 << 20
_MAX_WINDOWS: Final = 1_024
_ALIGNMENT_BYTES: Final = 4096
_DIRECT: Final[int] = getattr(os, "O_DIRECT", 0)


class DirectReads:
    """Chooses the reads that bypass the page cache, and runs them with a buffer per thread."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._is_possible = bool(_DIRECT)
        self._read_until: LRUCache[tuple[Path, int], int] = LRUCache(_MAX_WINDOWS)
        self._of_thread = threading.local()

    def choose(self, path: Path, offset: int, length: int) -> bool:
        """Note a read, and return whether it should be direct. Call this on the event loop."""
        if not (self._is_possible and MIN_DIRECT_BYTES <= length <= self._max_bytes):
            return False
        window = path, offset // _WINDOW_BYTES
        if offset < self._read_until.get(window, 0):
            return False
        self._read_until[window] = offset + length
        return True

    def read(self, path: Path, offset: int, length: int) -> memoryview | None:
        """Return the bytes in memory that this thread's next read overwrites. Raises OSError.

        Returns None if the file system has no direct reads, or if the read ends early.
        """
        if not hasattr(self._of_thread, "buffer"):
            size_bytes = self._max_bytes + 2 * _ALIGNMENT_BYTES
            self._of_thread.buffer = memoryview(mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE))
        buffer: memoryview = self._of_thread.buffer
        start = offset % _ALIGNMENT_BYTES
        end = start + length
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | _DIRECT)
            try:
                count = os.preadv(
                    descriptor, [buffer[: end + -end % _ALIGNMENT_BYTES]], offset - start
                )
            finally:
                os.close(descriptor)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            self._is_possible = False
            return None
        return buffer[start:end] if count >= end else None
