"""Finds, reads and creates small files, such as settings, keys and credentials."""

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path

from magnetar.errors import InvalidArgument, StorageError
from magnetar.runtime.file_sync import sync_file, sync_folder


def is_present(path: Path) -> bool:
    """Return whether a file or folder exists. Raises OSError if that is unknown.

    `Path.exists`, `is_dir`, `is_file` and `glob` take every error for an absence.
    """
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def unreadable(file: Path | str, error: OSError, last_resort: str) -> StorageError:
    """Return the error for a file without which a server does not start."""
    return StorageError(
        f"cannot read {file}: {error.strerror}; check the disk and the permissions, and start"
        f" again. If it stays unreadable, {last_resort}"
    )


def create_durably(path: Path, content: bytes, mode: int = 0o600) -> None:
    """Create a file, and sync it and its folder. Raises OSError, also if the file exists."""
    with open(path, "xb", opener=partial(os.open, mode=mode)) as file:
        file.write(content)
        file.flush()
        sync_file(file.fileno())
    sync_folder(path.parent)


def text_of(path: Path, max_mib: int | None = None) -> str:
    """Read a UTF-8 file. Raises InvalidArgument, whose message never quotes the content."""
    try:
        with path.open("rb") as file:
            content = file.read(max_mib and max_mib << 20)
            if max_mib and file.read(1):
                raise InvalidArgument(
                    f"cannot read {path}: it is over the limit of {max_mib} MiB; is it the right"
                    " file?"
                )
        return content.decode("utf-8-sig")
    except OSError as error:
        raise InvalidArgument(f"cannot read {path}: {error.strerror}") from error
    except UnicodeDecodeError:
        raise InvalidArgument(f"cannot read {path}: it is not UTF-8; save it as UTF-8") from None


class ReloadedFile[Content]:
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
