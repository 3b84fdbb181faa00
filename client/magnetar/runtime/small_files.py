"""Reads small, hand-edited files: settings, keys and credentials."""

from __future__ import annotations

import codecs
from collections.abc import Callable
from pathlib import Path
from typing import Final, Generic, TypeVar

from magnetar.errors import InvalidArgument

MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
"""Byte-order marks and their encodings, in the order in which they must be tried."""

Content = TypeVar("Content")


def mark_of(head: bytes) -> tuple[bytes, str]:
    """Return the byte-order mark at the start of `head`, and the encoding that the mark indicates.

    Both values are empty if there is no byte-order mark.
    """
    return next(((mark, name) for mark, name in MARKS if head.startswith(mark)), (b"", ""))


def decoded(content: bytes) -> str:
    """Decode text in the encoding that its byte-order mark indicates, by default UTF-8.

    Raises UnicodeDecodeError.
    """
    mark, encoding = mark_of(content)
    return content[len(mark) :].decode(encoding or "utf-8")


def text_of(path: Path) -> str:
    """Read a text file. Raises InvalidArgument, whose message never quotes the content."""
    try:
        return decoded(path.read_bytes())
    except OSError as error:
        raise InvalidArgument(f"cannot read {path}: {error.strerror}") from error
    except UnicodeDecodeError:
        raise InvalidArgument(f"cannot read {path}: unknown encoding; save it as UTF-8") from None


class ReloadedFile(Generic[Content]):
    """Caches the parsed content of a file until the file changes or is replaced."""

    def __init__(self, path: Path, parse: Callable[[Path], Content]) -> None:
        self._path = path
        self._parse = parse
        self._cached: tuple[tuple[int, int, int], Content] | None = None

    def read(self) -> Content:
        """Return the parsed content, reloading it if necessary. Raises InvalidArgument."""
        try:
            status = self._path.stat()
        except OSError as error:
            raise InvalidArgument(f"cannot read {self._path}: {error.strerror}") from error
        version = (status.st_mtime_ns, status.st_size, status.st_ino)
        if self._cached is None or self._cached[0] != version:
            self._cached = version, self._parse(self._path)
        return self._cached[1]
