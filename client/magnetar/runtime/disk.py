"""The `Disk` interface, with only the file operations that an append-only log needs.

An append can fail with one of two errors. `DiskFull` means that the append was rolled back.
`DiskFailure` is fatal. File names are relative to the disk's root folder.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

from magnetar.errors import StorageError
from magnetar.runtime.network import Buffer


class DiskFull(StorageError):
    """The disk is full, and nothing of the failed write was kept."""


class OutOfResources(StorageError):
    """The process has run out of file descriptors or memory. The operation can succeed later."""


ByteRange = tuple[int, int]
"""An offset and a length."""

OnAppended = Callable[[BaseException | None], None]
"""A callback for the outcome of an append: None if it is durable, and otherwise the error."""


class AppendFile(Protocol):
    """An append-only file. The caller must not run two appends concurrently.

    An append may leave zeros behind its bytes, until `trim` removes them. Whoever opens the file
    before that, as after a crash, finds them as a part of its content.
    """

    @property
    def name(self) -> str: ...

    @property
    def size_bytes(self) -> int:
        """The file's length after the last completed append."""

    def start_append(self, parts: Sequence[Buffer], on_done: OnAppended) -> None:
        """Start to append all parts and make them durable, without blocking.

        The event loop calls `on_done` once, after this method has returned. Raises DiskFailure if
        the append cannot be started.
        """

    async def append_and_sync(self, parts: Sequence[Buffer]) -> None:
        """Append all parts and make them durable. Raises DiskFull or DiskFailure."""
        outcome: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
        self.start_append(parts, outcome.set_result)
        if (error := await asyncio.shield(outcome)) is not None:
            raise error

    def read_at(self, offset: int, length: int) -> bytes:
        """Read `length` bytes at `offset`, or fewer if the file ends first. Raises StorageError."""

    async def read_ranges(
        self, ranges: Sequence[ByteRange], *, urgent: bool = False
    ) -> list[bytes]:
        """Read each range like `read_at`, without making the event loop wait for the device.

        An `urgent` read does not wait for ordinary ones. The file must not be deleted meanwhile.
        """

    async def truncate_and_sync(self, length: int) -> None: ...

    async def trim(self) -> None:
        """Remove the zeros behind the last append, durably. Raises DiskFailure."""
        await self.truncate_and_sync(self.size_bytes)

    def close(self) -> None: ...


class Disk(Protocol):
    def names(self, prefix: str = "") -> list[str]:
        """Return the sorted names of the files that start with `prefix`."""

    async def create(self, name: str) -> AppendFile:
        """Create a file, and make it and its folder entry durable."""

    async def open(self, name: str) -> AppendFile:
        """Open a file for reading and appending. Raises FileNotFoundError."""

    async def unlink(self, name: str) -> None:
        """Delete a file durably. The file must no longer be in use."""

    async def replace(self, name: str, content: bytes) -> None:
        """Write a small file atomically and durably."""

    def read(self, name: str) -> bytes:
        """Read a whole small file. Raises FileNotFoundError."""

    def free_bytes(self) -> int: ...

    def total_bytes(self) -> int: ...
