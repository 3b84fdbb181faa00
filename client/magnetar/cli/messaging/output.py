"""Writes lines to stdout. If stdout is a pipe, tracks how many lines its reader has read.

Lines that are still in a pipe when its reader exits are lost, so their messages must not be
acknowledged. For example, `consume … | head -3` must acknowledge exactly three messages.

To see what was read, this module shrinks the pipe's buffer to one memory page. `poll` reports a
pipe of that size as writable only when it is empty. A writable pipe thus means that the previous
line has been read.
"""

import os
import select
import stat
import sys
import time
from collections.abc import Iterable, Iterator
from itertools import accumulate, islice
from typing import Final

from magnetar.cli.terminal import write_exactly
from magnetar.escapes import escaped_text

PAGE_BYTES: Final = 4096
SINGLY_WRITTEN_LINES: Final = 10_000
"""The number of lines that are written to a pipe one at a time, before batching begins.

Writing one line at a time shows exactly which lines were read, but costs two context switches per
line. Later lines are written a memory page at a time, which is faster but less exact.
"""
MAX_WRITE_S: Final = 1.0
"""The time after which `write` returns early, so that the caller can acknowledge messages."""


class Output:
    """The standard output of one command. If `raw`, lines get no newline and no escapes."""

    def __init__(self, *, raw: bool = False) -> None:
        sys.stdout.flush()
        self._pipe = _small_pipe()
        self._ending = b"" if raw else b"\n"
        self._escapes = sys.stdout.isatty() and not raw
        self.lines = 0
        """The number of lines written. If stdout is a pipe, a line counts only once it has been
        read.
        """

    @property
    def piped(self) -> bool:
        """Whether stdout is a pipe and this object can track how many lines were read from it."""
        return self._pipe is not None

    @property
    def abandoned(self) -> bool:
        """Whether the reader of the pipe has exited."""
        return self._pipe is not None and any(
            event & select.POLLERR for _, event in self._pipe.poll(0)
        )

    def write(self, lines: Iterable[bytes]) -> None:
        """Write the lines, and count the lines in `self.lines`.

        If stdout is a pipe, some lines may remain unwritten. Writing stops after MAX_WRITE_S, or
        when the pipe's reader exits.
        """
        if self._pipe is None:
            ended = [line + self._ending for line in lines]
            text = b"".join(ended)
            if self._escapes:
                text = escaped_text(text.decode(errors="backslashreplace")).encode()
            write_exactly(text)
            self.lines += len(ended)
            return
        chunks, until_s = self._chunks(lines), time.monotonic() + MAX_WRITE_S
        chunk = next(chunks, None)
        while chunk and time.monotonic() < until_s:
            written = self._write_to_pipe(b"".join(chunk))
            following = next(chunks, None)  # its lines are formatted while the pipe is being read
            read = self._wait_until_read(self._pipe, chunk, written)
            self.lines += read
            chunk = following if read == len(chunk) else None

    def _chunks(self, lines: Iterable[bytes]) -> Iterator[list[bytes]]:
        """Yield the lines with their endings, grouped as they are written to a pipe."""
        ended = (line + self._ending for line in lines)
        for line in islice(ended, max(SINGLY_WRITTEN_LINES - self.lines, 0)):
            yield [line]
        chunk: list[bytes] = []
        size = 0
        for line in ended:
            if chunk and size + len(line) > PAGE_BYTES:
                yield chunk
                chunk, size = [], 0
            chunk.append(line)
            size += len(line)
        yield chunk

    def _write_to_pipe(self, text: bytes) -> int:
        """Return the number of bytes written, which are fewer if the pipe's reader has exited."""
        written = 0
        try:
            while written < len(text):
                written += os.write(sys.stdout.fileno(), memoryview(text)[written:])
        except BrokenPipeError:
            pass
        return written

    def _wait_until_read(self, pipe: select.poll, lines: list[bytes], written: int) -> int:
        """Return how many lines were read in full, which are fewer if the reader has exited."""
        ((_, events),) = pipe.poll()
        if events == select.POLLOUT and written == sum(map(len, lines)):
            return len(lines)
        read = written - _unread_bytes(sys.stdout.fileno())
        # Count by length, since a message may contain newlines.
        return sum(end <= read for end in accumulate(map(len, lines)))


def _small_pipe() -> "select.poll | None":  # noqa: UP037 (at run time, `poll` is a function)
    """Shrink the buffer of the stdout pipe to one memory page, and return a poller for the pipe.

    A pipe of that size is writable only when it is empty, so the poller shows when everything
    written has been read. Returns None if stdout is not a pipe or cannot be shrunk.
    """
    try:
        import fcntl

        if not stat.S_ISFIFO(os.fstat(sys.stdout.fileno()).st_mode):
            return None
        fcntl.fcntl(sys.stdout.fileno(), fcntl.F_SETPIPE_SZ, PAGE_BYTES)
    except ImportError, AttributeError, OSError:  # unsupported platform or stdout
        return None
    pipe = select.poll()
    pipe.register(sys.stdout.fileno(), select.POLLOUT)
    return pipe


def _unread_bytes(descriptor: int) -> int:
    import fcntl
    import termios

    return int.from_bytes(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)), sys.byteorder)
