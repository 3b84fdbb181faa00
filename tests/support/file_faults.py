"""Injects read errors, and records syncs. `tests/failing_device.py` has real errors."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

IO_ERROR = os.strerror(errno.EIO)


@contextmanager
def failing(path: Path, *calls: tuple[object, str]) -> Iterator[None]:
    """Make calls whose first argument is `path` raise EIO. The default call is `os.stat`."""

    def failing_form(real):
        def call(first, *arguments, **options):
            if isinstance(first, str | os.PathLike) and Path(first) == path:
                raise OSError(errno.EIO, IO_ERROR, str(path))
            return real(first, *arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in calls or [(os, "stat")]:
            patch.setattr(owner, name, failing_form(getattr(owner, name)))
        yield


def unreadable(path: Path):
    """Make every look at a file or folder fail."""
    return failing(path, (os, "stat"), (os, "scandir"), (os, "listdir"), (Path, "open"))


@contextmanager
def recorded_syncs() -> Iterator[list[Path]]:
    """Collect the files and folders that are synced."""
    synced, real = [], os.fsync

    def sync(descriptor: int) -> None:
        synced.append(Path(os.readlink(f"/proc/self/fd/{descriptor}")))
        real(descriptor)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", sync)
        yield synced
