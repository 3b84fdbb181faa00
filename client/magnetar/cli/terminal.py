"""Escapes control characters on stdout and stderr, so that messages cannot control a terminal."""

import errno
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, TextIO, cast

from magnetar.escapes import escaped, escaped_text

_NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class _EscapingStream:
    """A text stream that escapes control characters. Bytes written to `buffer` are not escaped."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        self._stream.write(escaped_text(text))
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


@contextmanager
def guarded_output() -> Iterator[None]:
    """Protect stdout and stderr inside this block, in two ways.

    If a stream is a terminal, control characters written to it are escaped. If a write fails
    because the disk is full, the program exits with status 1 and a one-line error instead of a
    traceback.
    """
    streams = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = map(_guarded, streams)
    try:
        try:
            yield
        finally:
            if sys.stdout is not None:
                sys.stdout.flush()
    except OSError as error:
        if error.errno not in _NO_SPACE:
            raise
        # Otherwise Python tries again at its exit, and prints the error a second time.
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        sys.exit(
            f"magnetar: cannot write {error.filename or 'the output'}: {error.strerror}; free some"
            " space, or write to another place"
        )
    finally:
        sys.stdout, sys.stderr = streams


def _guarded(stream: TextIO) -> TextIO:
    is_terminal = stream is not None and stream.isatty()
    return cast(TextIO, _EscapingStream(stream)) if is_terminal else stream


def write_exactly(content: bytes) -> None:
    """Write all of these bytes to stdout, unchanged, or raise OSError."""
    left = memoryview(content)
    while left:  # with PYTHONUNBUFFERED, a write may be partial
        left = left[sys.stdout.buffer.write(left) :]
    sys.stdout.buffer.flush()


def show_progress(text: str) -> None:
    """Overwrite the last line of stderr with the text, if stderr is a terminal."""
    if sys.stderr.isatty():
        sys.stderr.buffer.write(f"\r{escaped(text)}\033[K".encode(errors="backslashreplace"))
        sys.stderr.buffer.flush()
