"""Reads ranges of files without blocking the event loop.

Nearby ranges are merged into one read. Linux can read from the page cache without ever waiting for
the device, which is cheaper than a switch of threads. All other reads run on threads, and
`direct_reads` has the large ones that bypass the page cache.
"""

import asyncio
import errno
import os
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from magnetar.runtime.disk import ByteRange
from serverlib.runtime.direct_reads import DirectReads
from serverlib.runtime.page_loader import PageLoader

READ_THREADS: Final = 4
MAX_GAP_BYTES: Final = 16 << 10
"""Reading this much between two ranges costs about as much as another system call."""
MAX_MERGED_BYTES: Final = 1 << 20
MAX_BYTES_ON_LOOP: Final = 2 << 20
"""The most that one call copies from the page cache on the event loop."""
_SPANS_PER_JOB: Final = 32
"""A longer read queues again, so that it does not keep a thread from short ones."""
_NO_WAIT: Final[int] = getattr(os, "RWF_NOWAIT", 0)


@dataclass(slots=True)
class _Span:
    """The ranges that one system call reads."""

    offset: int
    length: int
    ranges: list[ByteRange]
    is_direct: bool = False

    def split(self, data: bytes | memoryview) -> list[bytes]:
        start = self.offset
        return [bytes(data[at - start : at - start + length]) for at, length in self.ranges]


class FileReads:
    """The reads of one disk. While its writes are slow, ordinary reads run one at a time."""

    def __init__(self, name: str, writes_are_slow: Callable[[], bool]) -> None:
        self._writes_are_slow = writes_are_slow
        self._threads = ThreadPoolExecutor(READ_THREADS, f"read-{name}")
        self._urgent_threads = ThreadPoolExecutor(READ_THREADS, f"urgent-read-{name}")
        self._loader = PageLoader(name, writes_are_slow)
        self._direct = DirectReads(MAX_BYTES_ON_LOOP)
        self._one_at_a_time = threading.Lock()
        self._buffer = memoryview(bytearray(MAX_BYTES_ON_LOOP))

    async def read(
        self,
        path: Path,
        descriptor: int,
        file_bytes: int,
        ranges: Sequence[ByteRange],
        *,
        urgent: bool,
    ) -> list[bytes]:
        """Return the content of each range. Raises OSError."""
        found: list[bytes] = []
        spans = _merged(ranges)
        for span in spans:
            span.is_direct = self._direct.choose(path, span.offset, span.length)
            if not span.is_direct:
                self._loader.note_read(path, span.offset, span.length, file_bytes)
        cached = self._read_cached(descriptor, spans, found) if _NO_WAIT else 0
        threads = self._urgent_threads if urgent else self._threads
        for start in range(cached, len(spans), _SPANS_PER_JOB):
            found += await asyncio.get_running_loop().run_in_executor(
                threads, self._read_blocking, path, spans[start : start + _SPANS_PER_JOB], urgent
            )
        return found

    def read_now(self, path: Path, descriptor: int, offset: int, length: int) -> bytes:
        """Read a range that the file has, and block meanwhile. Raises OSError."""
        try:
            return read_fully(descriptor, offset, length)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            # The page cache fails all of a large page for one bad sector, even megabytes (R29).
            parts = []
            for start in range(offset, offset + length, MAX_BYTES_ON_LOOP):
                part_bytes = min(MAX_BYTES_ON_LOOP, offset + length - start)
                if (part := self._direct.read(path, start, part_bytes)) is None:
                    raise
                parts.append(bytes(part))
            return b"".join(parts)

    def close(self) -> None:
        """Wait for the reads in progress, and stop the threads."""
        self._threads.shutdown()
        self._urgent_threads.shutdown()
        self._loader.close()

    def _read_cached(self, descriptor: int, spans: list[_Span], found: list[bytes]) -> int:
        """Read the first spans as far as the page cache has them, and return their number."""
        left_bytes = MAX_BYTES_ON_LOOP
        for number, span in enumerate(spans):
            left_bytes -= span.length
            if left_bytes < 0 or span.is_direct:
                return number
            buffer = self._buffer[: span.length]
            try:
                if os.preadv(descriptor, [buffer], span.offset, _NO_WAIT) < span.length:
                    return number
            except OSError:  # not cached, or the file system cannot tell
                return number
            found += span.split(buffer)
        return len(spans)

    def _read_blocking(self, path: Path, spans: list[_Span], urgent: bool) -> list[bytes]:
        found: list[bytes] = []
        # The event loop may close its own descriptor at any time.
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            for span in spans:
                gives_way = not urgent and self._writes_are_slow()
                with self._one_at_a_time if gives_way else nullcontext():
                    place = span.offset, span.length
                    data = self._direct.read(path, *place) if span.is_direct else None
                    found += span.split(data or self.read_now(path, descriptor, *place))
        finally:
            os.close(descriptor)
        return found


def read_fully(descriptor: int, offset: int, length: int) -> bytes:
    """Read `length` bytes at `offset`, or fewer if the file ends first. Raises OSError."""
    data = os.pread(descriptor, length, offset)
    while len(data) < length:
        more = os.pread(descriptor, length - len(data), offset + len(data))
        if not more:
            break
        data += more
    return data


def _merged(ranges: Sequence[ByteRange]) -> list[_Span]:
    spans: list[_Span] = []
    for offset, length in ranges:
        if spans:
            last = spans[-1]
            start = offset - last.offset
            if 0 <= start - last.length <= MAX_GAP_BYTES and start + length <= MAX_MERGED_BYTES:
                last.length = start + length
                last.ranges.append((offset, length))
                continue
        spans.append(_Span(offset, length, [(offset, length)]))
    return spans
