"""Lines of text from files and pipes, as messages.

Windows ends lines with `\\r\\n`, begins files with a byte-order mark and may write UTF-16: messages
are what was typed, in UTF-8. Other bytes go as they are, unless their encoding is named: nobody can
tell what they mean.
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
"""How text in Latin letters looks in them; other bytes are taken for themselves."""


def read_text(file: Path) -> str:
    """A whole small file such as settings, in UTF-8 or as its mark says. Raises OSError and
    ValueError."""
    with file.open("rb") as source:
        content = source.read(MAX_TEXT_FILE_BYTES + 1)
    if len(content) > MAX_TEXT_FILE_BYTES:
        raise ValueError(
            f"it is larger than the limit of {MAX_TEXT_FILE_BYTES >> 20} MiB; is it the right file?"
        )
    return decoded(content)


def check_encoding(name: str) -> None:
    """Raises InvalidArgument for what Python does not know as an encoding of text."""
    try:
        "text".encode(name)
    except (LookupError, ValueError):
        raise InvalidArgument(
            f"{name!r} is no encoding known here; some are utf-8, utf-16, cp1252, latin-1, gb18030"
        ) from None


def lines_of(file: str, encoding: str, raw: bool, limit_bytes: int) -> Iterator[list[bytes]]:
    """The lines of a file, `-` is stdin, as they come: those that are there, at once.

    `encoding` is for files without a mark; empty: they are UTF-8, or whatever they are. `raw`
    changes nothing, and only splits at newlines. Of a line above `limit_bytes` comes the beginning,
    which is longer than that, too. An empty list says that the next read may wait. Raises
    InvalidArgument.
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
    """Like `lines_of`, but yield the file as one message, unchanged unless an `encoding` is given.
    An empty stdin yields nothing."""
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
    """The file's name as errors have it."""
    return "stdin" if file == "-" else file


def _opened(file: str) -> BufferedReader:
    return cast(BufferedReader, sys.stdin.buffer) if file == "-" else Path(file).open("rb")


def _may_wait(source: BufferedReader) -> bool:
    try:
        return not source.seekable() and not select.select([source], [], [], 0)[0]
    except UnsupportedOperation:  # a stream in memory
        return False
    except OSError:  # Windows cannot ask a pipe
        return True


def _typed(line: bytearray, raw: bool) -> bytes:
    return bytes(line if raw else line.removesuffix(b"\r"))


def _blocks(source: BufferedReader) -> Iterator[bytes]:
    """What is there, at once; the first is long enough to hold a mark, if it begins with one."""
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
                f"{file}, line {lines + 1}: not {encoding} ({error.reason}); name its encoding with"
                " --encoding, or send its bytes as they are with --raw"
            ) from None
        lines += text.count("\n")
        yield text.encode()


def _refuse_unmarked(head: bytes, file: str) -> None:
    for looks, encoding in _UNMARKED:
        if looks.fullmatch(head[:64]):
            raise InvalidArgument(
                f"{file} looks like {encoding}, and does not begin with a byte-order mark:"
                f" say --encoding {encoding}, or --raw to send its bytes as they are"
            )
