"""The order of the calls that create, replace and delete a file durably (R30).

Syncing a file does not sync its entry in the folder. The simulator runs the same functions on its
own disk, where a power cut undoes each change of a folder that was not synced.
"""

import os
from pathlib import Path
from typing import Final, Protocol

from magnetar.runtime.file_sync import sync_file, sync_folder


class FileCalls(Protocol):
    """The calls of a file system. All block, and raise OSError."""

    def write_synced(self, path: Path, content: bytes, mode: int, *, is_new: bool) -> None:
        """Write and sync a whole file, or leave no part of it. If `is_new`, it must not exist."""

    def rename(self, source: Path, target: Path) -> None: ...

    def remove(self, path: Path) -> None: ...

    def sync_folder(self, path: Path) -> None: ...


class _SystemCalls:
    def write_synced(self, path: Path, content: bytes, mode: int, *, is_new: bool) -> None:
        flags = os.O_WRONLY | os.O_CREAT | (os.O_EXCL if is_new else os.O_TRUNC)
        descriptor = os.open(path, flags, mode)
        try:
            with os.fdopen(descriptor, "wb") as file:
                file.write(content)
                file.flush()
                sync_file(descriptor)
        except OSError:
            self.remove(path)
            raise

    def rename(self, source: Path, target: Path) -> None:
        source.replace(target)

    def remove(self, path: Path) -> None:
        path.unlink(missing_ok=True)

    def sync_folder(self, path: Path) -> None:
        sync_folder(path)


SYSTEM_CALLS: Final[FileCalls] = _SystemCalls()


def create_file(calls: FileCalls, path: Path) -> None:
    """Create an empty file, which must not exist."""
    calls.write_synced(path, b"", 0o644, is_new=True)
    try:
        calls.sync_folder(path.parent)
    except OSError:
        calls.remove(path)
        raise


def replace_file(calls: FileCalls, path: Path, content: bytes, mode: int = 0o666) -> None:
    """Give a file new content. After a crash, it has either all of that or the old content."""
    draft = path.with_name(path.name + ".new")
    calls.write_synced(draft, content, mode, is_new=False)
    calls.rename(draft, path)
    calls.sync_folder(path.parent)


def remove_file(calls: FileCalls, path: Path) -> None:
    """Delete a file, if it exists."""
    calls.remove(path)
    calls.sync_folder(path.parent)
