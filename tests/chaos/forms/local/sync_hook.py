"""Runs `magnetar` with syncs of the log that the runner can slow down, fail and observe.

python sync_hook.py FOLDER ARGUMENTS
"""

import errno
import fcntl
import os
import runpy
import sys
import time
from pathlib import Path

_FAIL = "fail"


class SyncHook:
    """Controls a bookie's syncs through files in `folder`, shared with the runner."""

    def __init__(self, folder: Path) -> None:
        self._fault = folder / "sync-order"
        self._hit = folder / "sync-hit"
        self._sizes = folder / "synced-sizes"

    def delay(self, delay_s: float) -> None:
        self._set_fault(str(delay_s))

    def fail(self) -> None:
        self._set_fault(_FAIL)

    def heal(self) -> None:
        self._set_fault("")

    def _set_fault(self, fault: str) -> None:
        self._hit.unlink(missing_ok=True)
        self._fault.write_text(fault)

    def was_hit(self) -> bool:
        """Return whether the current fault has affected a sync."""
        return self._hit.exists()

    def synced_sizes(self) -> dict[Path, int]:
        """Return the durable length of each file that the bookie has synced since its start."""
        lines = (line.split(" ", 1) for line in self._sizes.read_text().splitlines())
        return {Path(path): int(size) for size, path in lines}

    def install(self) -> None:
        from serverlib.runtime.file_disk import FileAppendFile

        self.heal()
        sizes = self._sizes.open("w", buffering=1)
        real_write, real_sync, real_append = os.pwrite, os.fdatasync, FileAppendFile._append

        def write(descriptor: int, data: bytes, offset: int) -> int:
            count = real_write(descriptor, data, offset)
            if fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_DSYNC:
                self._suffer_fault()
            return count

        def sync(descriptor: int) -> None:
            self._suffer_fault()
            real_sync(descriptor)

        def append(file: FileAppendFile, parts: list[bytes]) -> int:
            end = real_append(file, parts)
            sizes.write(f"{end} {file._path.resolve()}\n")
            return end

        os.pwrite, os.fdatasync, FileAppendFile._append = write, sync, append

    def _suffer_fault(self) -> None:
        if fault := self._fault.read_text():
            self._hit.touch()
            if fault == _FAIL:
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            end_s = time.monotonic() + float(fault)
            while time.monotonic() < end_s and self._fault.read_text() == fault:
                time.sleep(0.05)


if __name__ == "__main__":
    SyncHook(Path(sys.argv.pop(1))).install()
    runpy.run_module("magnetar", run_name="__main__")
