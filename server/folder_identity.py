"""Detects that a standalone's data folder was put back from a copy.

Each start creates an empty file with a new name, and notes when the file system created it. No
copy keeps that time. A snapshot of the file system or the disk does, so it goes unnoticed.
"""

import ctypes
import logging
import os
import secrets
import struct
import sys
from pathlib import Path
from typing import Final

from magnetar.runtime.file_sync import make_folder
from magnetar.runtime.small_files import create_durably, is_present, unreadable
from serverlib.runtime.file_disk import write_durably

FOLDER_NAME: Final = "identity"
_CURRENT: Final = "current"
_AT_FDCWD: Final = -100
_STATX_BTIME: Final = 0x800
_STATX: Final = struct.Struct("=I76xqI164x")
"""The fields `stx_mask` and `stx_btime` of Linux's `struct statx`."""

_log = logging.getLogger(__name__)


def is_copy(data: Path) -> bool:
    """Return whether the folder was copied since `renew_identity`, or False if that never ran.

    Raises StorageError if that is unknown.
    """
    folder = data / FOLDER_NAME
    try:
        name, _, identity = (folder / _CURRENT).read_text(errors="replace").strip().partition(" ")
        file = folder / name
        return not (name.isalnum() and is_present(file) and identity == _identity(file))
    except FileNotFoundError:
        return False
    except OSError as error:
        raise unreadable(
            error.filename or folder / _CURRENT,
            error,
            f"move {folder} away, and run `magnetar cluster mark-restored` if {data} is a copy",
        ) from error


def renew_identity(data: Path) -> None:
    """Make the folder differ from its earlier copies. A crash at any step leaves it no copy."""
    folder = data / FOLDER_NAME
    file = folder / secrets.token_hex(8)
    try:
        make_folder(folder)
        create_durably(file, b"", 0o666)
        write_durably(folder / _CURRENT, f"{file.name} {_identity(file)}\n".encode())
        for other in folder.iterdir():
            if other.name not in (file.name, _CURRENT):
                other.unlink()
    except OSError as error:  # a server must start on a full disk
        _log.warning("cannot update %s, so a restore may go unnoticed: %s", folder, error)


def _identity(file: Path) -> str:
    """Prefer the birth time, which survives the `chown` that Kubernetes applies to volumes."""
    if born := _linux_birth_time(file):
        return born
    status = file.stat()
    # A copy on macOS may keep the birth time, but it gets another inode.
    return f"{status.st_ino} {getattr(status, 'st_birthtime', status.st_ctime_ns)}"


def _linux_birth_time(file: Path) -> str:
    statx = getattr(ctypes.CDLL(None), "statx", None) if sys.platform == "linux" else None
    result = ctypes.create_string_buffer(_STATX.size)
    if statx is None or statx(_AT_FDCWD, os.fsencode(file), 0, _STATX_BTIME, result):
        return ""
    mask, seconds, nanoseconds = _STATX.unpack(result.raw)
    return f"{seconds}.{nanoseconds:09}" if mask & _STATX_BTIME and seconds else ""
