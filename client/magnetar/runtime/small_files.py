"""Small files that people edit: settings, keys and credentials."""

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
"""Byte-order marks and their encodings. The first match counts."""

Content = TypeVar("Content")


def mark_of(head: bytes) -> tuple[bytes, str]:
    """The byte-order mark that a file begins with, and its encoding; both empty for none."""
    return next(((mark, name) for mark, name in MARKS if head.startswith(mark)), (b"", ""))


def decoded(content: bytes) -> str:
    """UTF-8, or the encoding of the byte-order mark. Raises UnicodeDecodeError."""
    mark, encoding = mark_of(content)
    return content[len(mark) :].decode(encoding or "utf-8")


def text_of(path: Path) -> str:
    """Raises InvalidArgument, which never quotes the content."""
    try:
        return decoded(path.read_bytes())
    except OSError as error:
        raise InvalidArgument(f"cannot read {path}: {error.strerror}") from error
    except UnicodeDecodeError:
        raise InvalidArgument(f"cannot read {path}: save it as UTF-8") from None


class ReloadedFile(Generic[Content]):
    """Caches what `parse` makes of a file, until the file changes or is replaced."""

    def __init__(self, path: Path, parse: Callable[[Path], Content]) -> None:
        self._path = path
        self._parse = parse
        self._cached: tuple[tuple[int, int, int], Content] | None = None

    def read(self) -> Content:
        """Raises InvalidArgument."""
        try:
            status = self._path.stat()
        except OSError as error:
            raise InvalidArgument(f"cannot read {self._path}: {error.strerror}") from error
        version = (status.st_mtime_ns, status.st_size, status.st_ino)
        if self._cached is None or self._cached[0] != version:
            self._cached = version, self._parse(self._path)
        return self._cached[1]
