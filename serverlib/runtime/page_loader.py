"""Loads the next part of a file into the page cache while its readers use the current one.

Direct writes leave nothing in the page cache, so every backlog comes from the device. The kernel
reads ahead only for one descriptor that is read in order, whereas the readers of several ledgers
take turns in a file, on several threads.
"""

import os
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final

WINDOW_BYTES: Final = 4 << 20
DENSE_BYTES: Final = WINDOW_BYTES * 3 // 4
"""Once this much of a window is read, the next one is loaded.

It is well above a third, because a broker spreads its reads over the bookies that have a ledger.
"""
_MAX_WINDOWS: Final = 256
_MAX_LOADS: Final = 4


class PageLoader:
    """Reads ahead on one thread, except while the disk's writes are slow."""

    def __init__(self, name: str, writes_are_slow: Callable[[], bool]) -> None:
        self._writes_are_slow = writes_are_slow
        self._thread = ThreadPoolExecutor(1, f"read-ahead-{name}")
        self._loads = threading.Semaphore(_MAX_LOADS)
        self._due_in_bytes: dict[tuple[Path, int], int] = {}

    def note_read(self, path: Path, offset: int, length: int, file_bytes: int) -> None:
        """Count a read that starts at `offset`. Raises RuntimeError if no thread can be started."""
        following = offset - offset % WINDOW_BYTES + WINDOW_BYTES
        if following + WINDOW_BYTES > file_bytes:  # a write at the end would wait for the load
            return
        due_in_bytes = self._due_in_bytes.pop((path, following), DENSE_BYTES) - length
        if due_in_bytes <= 0:
            due_in_bytes = WINDOW_BYTES
            if sys.platform == "linux" and self._loads.acquire(blocking=False):
                self._thread.submit(self._load, path, following)
        self._due_in_bytes[path, following] = due_in_bytes
        if len(self._due_in_bytes) > _MAX_WINDOWS:
            del self._due_in_bytes[next(iter(self._due_in_bytes))]

    def close(self) -> None:
        """Wait for the loads in progress, and stop the thread."""
        self._thread.shutdown()

    def _load(self, path: Path, offset: int) -> None:
        # This copies nothing, and unlike POSIX_FADV_WILLNEED it lets the kernel use large pages.
        with suppress(OSError):  # the read itself reports an error
            if not self._writes_are_slow():
                with path.open("rb", buffering=0) as file, Path(os.devnull).open("wb") as nowhere:
                    os.sendfile(nowhere.fileno(), file.fileno(), offset, WINDOW_BYTES)
        self._loads.release()
