"""Runs `magnetar` with an `os.fdatasync` that the runner can slow down, fail and observe.

python sync_hook.py FOLDER ARGUMENTS
"""

from __future__ import annotations

import errno
import os
import runpy
import sys
import time
from pathlib import Path

_FAIL = "fail"


class SyncHook:
    """The runner and the bookie share files in `folder`."""

    def __init__(self, folder: Path) -> None:
        self._order = folder / "sync-order"
        self._hit = folder / "sync-hit"
        self._sizes = folder / "synced-sizes"

    def delay(self, delay_s: float) -> None:
        self._give(str(delay_s))

    def fail(self) -> None:
        self._give(_FAIL)

    def heal(self) -> None:
        self._give("")

    def _give(self, order: str) -> None:
        self._hit.unlink(missing_ok=True)
        self._order.write_text(order)

    def was_hit(self) -> bool:
        """Whether a sync has met the current order."""
        return self._hit.exists()

    def synced_sizes(self) -> dict[Path, int]:
        """The durable length of each file that the bookie has synced since its start."""
        lines = (line.split(" ", 1) for line in self._sizes.read_text().splitlines())
        return {Path(path): int(size) for size, path in lines}

    def install(self) -> None:
        self.heal()
        real_sync, sizes = os.fdatasync, self._sizes.open("w", buffering=1)

        def sync(descriptor: int) -> None:
            size = os.fstat(descriptor).st_size
            if order := self._order.read_text():
                self._hit.touch()
                if order == _FAIL:
                    raise OSError(errno.EIO, os.strerror(errno.EIO))
                end_s = time.monotonic() + float(order)
                while time.monotonic() < end_s and self._order.read_text() == order:
                    time.sleep(0.05)
            real_sync(descriptor)
            sizes.write(f"{size} {os.readlink(f'/proc/self/fd/{descriptor}')}\n")

        os.fdatasync = sync


if __name__ == "__main__":
    SyncHook(Path(sys.argv.pop(1))).install()
    runpy.run_module("magnetar", run_name="__main__")
