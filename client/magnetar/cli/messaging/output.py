"""Writes lines to stdout, and knows how many of them the other end of a pipe has read.

Lines that are still in a pipe when its reader exits are lost. So the pipe is made as small as a
page: it is writable again only when it is empty, which shows that the line before was read. That is
how `consume … | head -3` acknowledges exactly three messages.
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

from magnetar.cli.terminal import escaped_text, write_exactly

PAGE_BYTES: Final = 4096
SINGLY_WRITTEN_LINES: Final = 10_000
"""So many lines are written one by one, which costs two context switches each. Later ones are
written by the page, of which a reader that exits may leave a part unread."""
MAX_WRITE_S: Final = 1.0
"""`write` returns after this time, so that messages that were read are acknowledged."""


class Output:
    """stdout of this process, for one command."""

    def __init__(self) -> None:
        sys.stdout.flush()
        self._pipe = _small_pipe()
        self._is_terminal = sys.stdout.isatty()
        self.lines = 0
        """How many were written; of a pipe, how many were read."""

    @property
    def piped(self) -> bool:
        """Whether stdout is a pipe whose reader can be observed."""
        return self._pipe is not None

    @property
    def abandoned(self) -> bool:
        """Whether the reader of the pipe has exited."""
        return self._pipe is not None and any(
            event & select.POLLERR for _, event in self._pipe.poll(0)
        )

    def write(self, lines: Sequence[bytes]) -> None:
        """Add newlines, and count in `lines`: all of them, unless it took long or nobody reads any
        more."""
        if self._pipe is None:
            text = b"".join([line + b"\n" for line in lines])
            if self._is_terminal:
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
        stop, size = start + 1, len(lines[start]) + 1
        while self.lines >= SINGLY_WRITTEN_LINES and stop < len(lines):
            size += len(lines[stop]) + 1
            if size > PAGE_BYTES:
                break
            stop += 1
        return lines[start:stop]

    def _write_to_pipe(self, pipe: select.poll, lines: Sequence[bytes]) -> int:
        """How many of the lines the reader has whole; fewer than all once it has gone."""
        text = b"".join([line + b"\n" for line in lines])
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
        # By length, since a message may contain newlines.
        return sum(end <= read for end in accumulate(len(line) + 1 for line in lines))


def _small_pipe() -> select.poll | None:
    """What waits for stdout, if that is a pipe that can be made as small as a page."""
    try:
        import fcntl

        if not stat.S_ISFIFO(os.fstat(sys.stdout.fileno()).st_mode):
            return None
        fcntl.fcntl(sys.stdout.fileno(), fcntl.F_SETPIPE_SZ, PAGE_BYTES)
    except (ImportError, AttributeError, OSError):  # no such system, or no such stdout
        return None
    pipe = select.poll()
    pipe.register(sys.stdout.fileno(), select.POLLOUT)
    return pipe


def _unread_bytes(descriptor: int) -> int:
    import fcntl
    import termios

    return int.from_bytes(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)), sys.byteorder)
