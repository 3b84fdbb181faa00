"""Makes files and folders durable. All functions raise OSError.

On macOS, `fsync` only moves the data to the drive's cache, which a power cut may erase. This module
therefore uses `F_FULLFSYNC` there. That call flushes the drive's whole cache, including the data of
earlier `fsync` calls.
"""

import errno
import os
import sys
from pathlib import Path
from typing import Final

_UNSUPPORTED: Final = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL})


def sync_file(descriptor: int) -> None:
    """Sync a file's content and all its attributes."""
    if not _sync_fully(descriptor):
        os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Sync a file's content and size."""
    if hasattr(os, "fdatasync") and _full_sync_command() is None:
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


def sync_folder(path: Path) -> None:
    """Sync a folder's entries. Windows cannot open a folder, so nothing happens there."""
    if sys.platform == "win32":
        return
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def make_folder(path: Path, mode: int = 0o777) -> None:
    """Create a folder and its missing parents, and sync the entry of each."""
    if path.is_dir():
        return
    try:
        path.mkdir(mode, exist_ok=True)
    except FileNotFoundError:
        if path.parent == path:
            raise
        make_folder(path.parent)
        path.mkdir(mode, exist_ok=True)
    sync_folder(path.parent)


def needs_drive_flush() -> bool:
    """Return whether `flush_drive_cache` has anything to do."""
    return _full_sync_command() is not None


def flush_drive_cache(folder: Path) -> None:
    """Flush the drive's cache on macOS, after a library has used plain `fsync` in the folder."""
    if needs_drive_flush():
        sync_folder(folder)


if sys.platform == "win32":

    def _full_sync_command() -> int | None:
        return None

    def _sync_fully(descriptor: int) -> bool:
        return False

else:
    import fcntl

    def _full_sync_command() -> int | None:
        return vars(fcntl).get("F_FULLFSYNC")  # `getattr` would format an error for each sync

    def _sync_fully(descriptor: int) -> bool:
        """Sync a file with F_FULLFSYNC. Return False if the operating system or file system does
        not support it.
        """
        if (command := _full_sync_command()) is None:
            return False
        try:
            fcntl.fcntl(descriptor, command)
        except OSError as error:
            if error.errno in _UNSUPPORTED:
                return False
            raise  # an fsync after a failed sync could report success for lost data
        return True
