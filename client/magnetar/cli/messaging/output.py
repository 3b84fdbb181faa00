"""Writes lines to stdout. If stdout is a pipe, tracks how many lines its reader has read.

Lines that are still in a pipe when its reader exits are lost, so their messages must not be
acknowledged. For example, `consume … | head -3` must acknowledge exactly three messages.

To see what was read, this module shrinks the pipe's buffer to one memory page. `poll` reports a
pipe of that size as writable only when it is empty. A writable pipe thus means that the previous
line has been read.
"""

from __future__ import annotations

import os
import select
import stat
import sys
import time
from collections.abc import Sequence
from itertools import accumulate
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

    def write(self, lines: Sequence[bytes]) -> None:
        """Write the lines, and count the lines in `self.lines`.

        If stdout is a pipe, some lines may remain unwritten. Writing stops after MAX_WRITE_S, or
        when the pipe's reader exits.
        """
        if self._pipe is None:
            text = b"".join([line + self._ending for line in lines])
            if self._escapes:
                text = escaped_text(text.decode(errors="backslashreplace")).encode()
            write_exactly(text)
            self.lines += len(lines)
            return
        at, until_s = 0, time.monotonic() + MAX_WRITE_S
        while at < len(lines) and time.monotonic() < until_s:
            chunk = self._next_lines(lines, at)
            read = self._write_to_pipe(self._pipe, chunk)
            self.lines += read
            at += read
            if read < len(chunk):
                return

    def _next_lines(self, lines: Sequence[bytes], start: int) -> Sequence[bytes]:
        stop, size = start + 1, len(lines[start]) + len(self._ending)
        while self.lines >= SINGLY_WRITTEN_LINES and stop < len(lines):
            size += len(lines[stop]) + len(self._ending)
            if size > PAGE_BYTES:
                break
            stop += 1
        return lines[start:stop]

    def _write_to_pipe(self, pipe: select.poll, lines: Sequence[bytes]) -> int:
        """Write the lines, wait until they are read, and return how many were read in full.

        The result is less than `len(lines)` if the pipe's reader has exited.
        """
        text = b"".join([line + self._ending for line in lines])
        written = 0
        try:
            while written < len(text):
                written += os.write(sys.stdout.fileno(), memoryview(text)[written:])
            pipe.poll()
        except BrokenPipeError:
            pass
        read = written - _unread_bytes(sys.stdout.fileno())
        if read == len(text):
            return len(lines)
        # Count by length, since a message may contain newlines.
        return sum(
            end <= read for end in accumulate(len(line) + len(self._ending) for line in lines)
        )


def _small_pipe() -> select.poll | None:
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
