"""Reads the lines of files and pipes as messages.

Files from Windows may have CRLF line endings, a byte-order mark, or UTF-16 encoding. Their lines
become plain UTF-8 messages. Other encodings cannot be detected reliably. A file in another encoding
is therefore converted only if the user names the encoding.
"""

from __future__ import annotations

import codecs
import re
import select
import sys
from collections.abc import Iterator
from io import BufferedReader, UnsupportedOperation
from itertools import chain
from pathlib import Path
from typing import Final, cast

from magnetar.errors import InvalidArgument
from magnetar.runtime.small_files import MARKS, decoded, mark_of

BLOCK_BYTES: Final = 1 << 16
MAX_MARK_BYTES: Final = 4
MAX_TEXT_FILE_BYTES: Final = 1 << 20

_UNMARKED: Final = (
    (re.compile(rb"(?:[\t\r\n -~\xa0-\xff]\0){2,}"), "utf-16-le"),
    (re.compile(rb"(?:\0[\t\r\n -~\xa0-\xff]){2,}"), "utf-16-be"),
)
"""Patterns that recognize Latin text in UTF-16 without a byte-order mark."""


def read_text(file: Path) -> str:
    """Read a small text file, which is UTF-8 unless a byte-order mark says otherwise.

    Raises OSError if the file cannot be read, and ValueError if it is too large or cannot be
    decoded.
    """
    with file.open("rb") as source:
        content = source.read(MAX_TEXT_FILE_BYTES + 1)
    if len(content) > MAX_TEXT_FILE_BYTES:
        raise ValueError(
            f"the file is larger than the limit of {MAX_TEXT_FILE_BYTES >> 20} MiB; is it the"
            " right file?"
        )
    return decoded(content)


def check_encoding(name: str) -> None:
    """Raise InvalidArgument unless Python knows a text encoding with this name."""
    try:
        "text".encode(name)
    except (LookupError, ValueError):
        raise InvalidArgument(
            f"unknown encoding {name!r}; examples are utf-8, utf-16, cp1252, latin-1 and gb18030"
        ) from None


def lines_of(file: str, encoding: str, raw: bool, limit_bytes: int) -> Iterator[list[bytes]]:
    """Yield the lines of a file in lists, as they become available. The name `-` means stdin.

    An empty list tells the caller that the next read may block.

    Lines are converted to UTF-8 if the file has a byte-order mark or `encoding` is given. If `raw`
    is true, nothing is converted.

    To limit memory use, a line longer than `limit_bytes` may be cut into pieces. The first piece
    still exceeds the limit, so the caller can reject the line.

    Raises InvalidArgument if the file cannot be read or decoded.
    """
    try:
        with _opened(file) as source:
            blocks = _blocks(source)
            rest, began = bytearray(), False
            for block in blocks if raw else _in_utf8(blocks, shown(file), encoding):
                rest += block
                if b"\n" in block or len(rest) > limit_bytes:
                    *lines, rest = rest.split(b"\n")
                    if len(rest) > limit_bytes + len(b"\r"):
                        lines.append(rest)
                    began = True
                    yield [_typed(line, raw) for line in lines]
                if began and _may_wait(source):
                    yield []
            if rest:
                yield [_typed(rest, raw)]
    except OSError as error:
        raise InvalidArgument(f"cannot read {file}: {error.strerror}") from error


def whole_of(file: str, encoding: str, limit_bytes: int) -> Iterator[list[bytes]]:
    """Yield a whole file as one message.

    The content is converted only if an encoding is given. If the file is stdin and is empty,
    nothing is yielded.
    """
    content = bytearray()
    try:
        with _opened(file) as source:
            blocks = _blocks(source)
            for block in _in_utf8(blocks, shown(file), encoding) if encoding else blocks:
                content += block
                if len(content) > limit_bytes:
                    break
    except OSError as error:
        raise InvalidArgument(f"cannot read {file}: {error.strerror}") from error
    if content or file != "-":
        yield [bytes(content)]


def shown(file: str) -> str:
    """Return the file's name for error messages."""
    return "stdin" if file == "-" else file


def _opened(file: str) -> BufferedReader:
    return cast(BufferedReader, sys.stdin.buffer) if file == "-" else Path(file).open("rb")


def _may_wait(source: BufferedReader) -> bool:
    try:
        return not source.seekable() and not select.select([source], [], [], 0)[0]
    except UnsupportedOperation:  # a stream in memory
        return False
    except OSError:  # Windows cannot poll a pipe
        return True


def _typed(line: bytearray, raw: bool) -> bytes:
    return bytes(line if raw else line.removesuffix(b"\r"))


def _blocks(source: BufferedReader) -> Iterator[bytes]:
    """Yield blocks of bytes as they become available.

    A byte-order mark is never split between blocks.
    """
    block = source.read1(BLOCK_BYTES)
    while (
        block
        and len(block) < MAX_MARK_BYTES
        and any(mark.startswith(block) or block.startswith(mark) for mark, _ in MARKS)
    ):
        more = source.read1(BLOCK_BYTES)
        if not more:
            break
        block += more
    while block:
        yield block
        block = source.read1(BLOCK_BYTES)


def _in_utf8(blocks: Iterator[bytes], file: str, encoding: str) -> Iterator[bytes]:
    head = next(blocks, b"")
    mark, marked = mark_of(head)
    encoding = marked or encoding
    blocks = chain([head[len(mark) :]], blocks)
    if marked == "utf-8" or not encoding:
        _refuse_unmarked(head, file)
        yield from blocks
        return
    decoder, lines = codecs.getincrementaldecoder(encoding)(), 0
    for block in chain(blocks, [b""]):
        try:
            text = decoder.decode(block, final=not block)
        except UnicodeDecodeError as error:
            lines += error.object[: error.start].decode(encoding, "replace").count("\n")
            raise InvalidArgument(
                f"{file}, line {lines + 1}: not valid {encoding} ({error.reason}); set the file's"
                " encoding with --encoding, or send its bytes unchanged with --raw"
            ) from None
        lines += text.count("\n")
        yield text.encode()


def _refuse_unmarked(head: bytes, file: str) -> None:
    for looks, encoding in _UNMARKED:
        if looks.fullmatch(head[:64]):
            raise InvalidArgument(
                f"cannot detect the encoding of {file} for certain: it looks like {encoding} but"
                f" has no byte-order mark; add --encoding {encoding}, or --raw to send its bytes"
                " unchanged"
            )
