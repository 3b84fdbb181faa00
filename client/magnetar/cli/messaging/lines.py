"""Reads the lines of files and pipes as messages.

Lines may end with CRLF. A file is converted to UTF-8 only if a byte-order mark or the user names
its encoding.
"""

import codecs
import select
import sys
from collections.abc import Iterator
from io import BufferedReader, UnsupportedOperation
from itertools import chain
from pathlib import Path
from typing import Final, cast

from magnetar.errors import InvalidArgument

BLOCK_BYTES: Final = 1 << 16
MAX_MARK_BYTES: Final = 4

_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
"""Byte-order marks and their encodings, in the order in which they must be tried."""


def check_encoding(name: str) -> None:
    """Raise InvalidArgument unless Python knows a text encoding with this name."""
    try:
        "text".encode(name)
    except LookupError, ValueError:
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
        and any(mark.startswith(block) or block.startswith(mark) for mark, _ in _MARKS)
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
    mark, marked = next((one for one in _MARKS if head.startswith(one[0])), (b"", ""))
    encoding = marked or encoding
    blocks = chain([head[len(mark) :]], blocks)
    if marked == "utf-8" or not encoding:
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
