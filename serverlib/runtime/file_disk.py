"""A `Disk` backed by a real folder.

One thread runs the writes (`direct_writes`), and the syncs of files and folders. `file_reads` has
the reads. These system calls release the GIL, so the event loop keeps running. Each result returns
to the loop in one `call_soon_threadsafe`. A second thread deletes files, so that appends do not
wait for deletions.
"""

import asyncio
import contextlib
import errno
import fcntl
import os
import queue
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, override

from magnetar.errors import CorruptRecord, DiskFailure
from magnetar.runtime.disk import AppendFile, ByteRange, DiskFull, OnAppended, OutOfResources
from magnetar.runtime.file_sync import make_folder, sync_file, sync_folder
from magnetar.runtime.network import Buffer
from serverlib.runtime.append_layout import AppendLayout
from serverlib.runtime.direct_writes import (
    DirectWriter,
    aligned_buffer,
    obeys_dsync,
    sector_bytes_of,
)
from serverlib.runtime.file_reads import FileReads, read_fully
from serverlib.runtime.folder_changes import SYSTEM_CALLS, create_file, remove_file, replace_file

_LOCK_NAME: Final = ".lock"
_NO_SPACE: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
_EXHAUSTED: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})
OPEN_FILES: Final = 256
"""The default limit on the files that one disk keeps open."""
FREE_STEP_BYTES: Final = 8 << 20
_FREEING_PAUSE_S: Final = 0.01
SLOW_WRITE_S: Final = 0.02
"""Once a write has taken this long, reads give way until it ends."""

_OnResult = Callable[[Any, BaseException | None], None]
_Job = tuple[Callable[[], object], _OnResult, asyncio.AbstractEventLoop]


class _DiskThread:
    """A thread that runs blocking calls one at a time, off the event loop."""

    def __init__(self, name: str) -> None:
        self._jobs: queue.SimpleQueue[_Job | None] = queue.SimpleQueue()
        self._name = name
        self._thread: threading.Thread | None = None
        self._busy_since_s: float | None = None

    def is_slow(self) -> bool:
        """Return whether the current call has taken long. Any thread may ask."""
        since_s = self._busy_since_s
        return since_s is not None and time.monotonic() - since_s >= SLOW_WRITE_S

    def submit(self, call: Callable[[], object], on_result: _OnResult) -> None:
        """Run `call` in the thread, then call `on_result(result, error)` on the event loop."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._work, name=self._name, daemon=True)
            self._thread.start()
        self._jobs.put((call, on_result, asyncio.get_running_loop()))

    async def run[T](self, call: Callable[[], T]) -> T:
        """Run `call` in the thread and return its result.

        The call completes even if the waiting task is cancelled.
        """
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        def settle(result: T, error: BaseException | None) -> None:
            if future.done():
                return
            if error is not None:
                future.set_exception(error)
            else:
                future.set_result(result)

        self.submit(call, settle)
        return await future

    def stop(self) -> None:
        """Stop the thread after the calls that are already queued."""
        if self._thread is not None:
            self._jobs.put(None)
            self._thread.join()
            self._thread = None

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            call, on_result, loop = job
            result, error = None, None
            self._busy_since_s = time.monotonic()
            try:
                result = call()
            except BaseException as caught:
                error = caught
            self._busy_since_s = None
            try:  # noqa: SIM105 (the loop waits for the GIL until this thread blocks again)
                loop.call_soon_threadsafe(on_result, result, error)
            except RuntimeError:  # the loop is closed
                pass


class _Descriptors:
    """An LRU set of open files, which limits the number of file descriptors in use.

    A disk may hold thousands of files, too many to keep open.
    """

    def __init__(self, max_open: int) -> None:
        self._max_open = max_open
        self._files: OrderedDict[FileAppendFile, None] = OrderedDict()
        self.newest: FileAppendFile | None = None
        """The file that was used last, if it is still open."""

    def used(self, file: FileAppendFile) -> None:
        """Mark an open file as most recently used. If too many files are open, close the least
        recently used.
        """
        self._files[file] = None
        self._files.move_to_end(file)
        self.newest = file
        if len(self._files) > self._max_open:
            for other in [*self._files][: len(self._files) - self._max_open]:
                other.release_descriptor()

    def closed(self, file: FileAppendFile) -> None:
        self._files.pop(file, None)
        if self.newest is file:
            self.newest = None


class FileAppendFile(AppendFile):
    """An append-only file that the disk's thread writes at explicit offsets.

    It has one descriptor for reads, and others from an append until it is truncated. All may be
    closed while the file is idle, and are reopened on demand.
    """

    def __init__(
        self,
        name: str,
        path: Path,
        descriptor: int,
        thread: _DiskThread,
        descriptors: _Descriptors,
        reads: FileReads,
        buffer: memoryview,
    ) -> None:
        self._name = name
        self._path = path
        self._descriptor = descriptor
        self._thread = thread
        self._descriptors = descriptors
        self._reads = reads
        self._buffer = buffer
        self._appending: tuple[DirectWriter, AppendLayout] | None = None
        self._writes = 0
        self._size_bytes = os.fstat(descriptor).st_size
        self._failed = False
        descriptors.used(self)

    @property
    @override
    def name(self) -> str:
        """The file's name, relative to the disk's root."""
        return self._name

    @property
    @override
    def size_bytes(self) -> int:
        """The file's length after the last completed append, without the zeros behind it."""
        return self._size_bytes

    @override
    def start_append(self, parts: Sequence[Buffer], on_done: OnAppended) -> None:
        """Hand the write to the disk's thread."""
        self._begin_write()
        self._thread.submit(partial(self._append, parts), partial(self._appended, on_done))

    def _appended(self, on_done: OnAppended, end: int, error: BaseException | None) -> None:
        self._end_write()
        if error is None:
            self._size_bytes = end
        on_done(error)

    @override
    def read_at(self, offset: int, length: int) -> bytes:
        """Read `length` bytes at `offset`, or fewer if the file ends first.

        Raises CorruptRecord and OutOfResources.
        """
        try:
            return self._reads.read_now(self._path, self._opened(), *self._within(offset, length))
        except OSError as error:
            raise self._unreadable(offset, error) from error

    @override
    async def read_ranges(
        self, ranges: Sequence[ByteRange], *, urgent: bool = False
    ) -> list[bytes]:
        """Read from the page cache or on a thread. Raises CorruptRecord and OutOfResources."""
        if any(offset + length > self._size_bytes for offset, length in ranges):
            ranges = [self._within(offset, length) for offset, length in ranges]
        try:
            return await self._reads.read(
                self._path, self._opened(), self._size_bytes, ranges, urgent=urgent
            )
        except OSError as error:
            raise self._unreadable(ranges[0][0], error) from error
        except RuntimeError as error:  # no thread can be started
            raise OutOfResources(f"cannot read {self._name}: {error}") from error

    def _within(self, offset: int, length: int) -> ByteRange:
        return offset, max(min(length, self._size_bytes - offset), 0)

    def _unreadable(self, offset: int, error: OSError) -> OutOfResources | CorruptRecord:
        kind = OutOfResources if error.errno in _EXHAUSTED else CorruptRecord
        return kind(f"cannot read {self._name} at offset {offset}: {error}")

    @override
    async def truncate_and_sync(self, length: int) -> None:
        """Truncate the file to `length` bytes, durably. Raises DiskFailure."""

        def cut() -> None:
            self._end_appending()
            self._cut(length)

        self._begin_write()
        try:
            await self._thread.run(lambda: self._fatally("truncate", cut))
        finally:
            self._end_write()
        self._size_bytes = length

    @override
    def close(self) -> None:
        """Close the descriptor. No other call may be in progress."""
        self._writes = 0
        self.release_descriptor()

    def release_descriptor(self) -> None:
        """Close the descriptor until it is needed again, unless a write is in progress."""
        if self._descriptor >= 0 and not self._writes:
            self._end_appending()
            os.close(self._descriptor)
            self._descriptor = -1
            self._descriptors.closed(self)

    def _end_appending(self) -> None:
        appending, self._appending = self._appending, None
        if appending is not None:
            appending[0].close()

    def _opened(self) -> int:
        if self._descriptor < 0:
            self._descriptor = os.open(self._path, os.O_RDWR | os.O_CLOEXEC)
        self._descriptors.used(self)
        return self._descriptor

    def _begin_write(self) -> None:
        """Keep the descriptor open for the disk's thread until `_end_write` is called."""
        if self._descriptors.newest is not self:
            try:
                self._opened()
            except OSError as error:
                raise self._failure("open", error) from error
        self._writes += 1

    def _end_write(self) -> None:
        if self._writes:
            self._writes -= 1

    # on the disk's thread

    def _append(self, parts: Sequence[Buffer]) -> int:
        if self._failed:
            raise DiskFailure(f"cannot write {self._name}: an earlier operation on it failed")
        writer, layout = self._appending or self._begin_appending()
        write = layout.arrange(parts)
        # Only a full disk is retried: after another error the kernel may have dropped dirty pages.
        try:
            writer.write(write)
        except OSError as error:
            if error.errno not in _NO_SPACE:
                raise self._failure("write", error) from error
            # Truncate and sync, so that a partial write cannot reappear after a crash.
            self._fatally("truncate", partial(self._cut, layout.size_bytes))
            layout.rolled_back()
            if write.stop - write.end >= layout.sector_bytes:  # it may fit without those zeros
                return self._append(parts)
            raise DiskFull(f"cannot write {self._name}: the disk is full") from error
        try:
            writer.complete(write)
        except OSError as error:
            raise self._failure("sync", error) from error
        layout.written(write)
        return write.end

    def _begin_appending(self) -> tuple[DirectWriter, AppendLayout]:
        size_bytes = self._size_bytes
        try:
            device = os.fstat(self._descriptor).st_dev
            sector_bytes = sector_bytes_of(device)
            tail_bytes = size_bytes % sector_bytes
            tail = read_fully(self._descriptor, size_bytes - tail_bytes, tail_bytes)
            layout = AppendLayout(sector_bytes, size_bytes, tail, obeys_dsync=obeys_dsync(device))
            self._appending = DirectWriter(self._path, self._buffer), layout
        except OSError as error:
            raise self._failure("open", error) from error
        return self._appending

    def _cut(self, length: int) -> None:
        os.ftruncate(self._descriptor, length)
        sync_file(self._descriptor)

    def _fatally(self, what: str, call: Callable[[], None]) -> None:
        try:
            call()
        except OSError as error:
            raise self._failure(what, error) from error

    def _failure(self, what: str, error: OSError) -> DiskFailure:
        self._failed = True
        return DiskFailure(f"cannot {what} {self._name}: {error}")


class FileDisk:
    """A `Disk` backed by a folder. Names may have one level of subfolder (`folder/file`)."""

    def __init__(self, root: Path, *, open_files: int = OPEN_FILES) -> None:
        """Open the folder, and lock it until `close` is called or the process ends.

        `open_files` is the maximum number of idle files to keep open. Raises DiskFailure if another
        process has locked the folder.
        """
        self._descriptors = _Descriptors(open_files)
        self._root = root
        make_folder(root)
        sync_folder(root)  # the last process may have been killed before its own sync (R30)
        self._lock = _locked(root / _LOCK_NAME)
        self._thread = _DiskThread(f"disk-{root.name}")
        self._remover = _DiskThread(f"unlink-{root.name}")
        self._reads = FileReads(root.name, self._thread.is_slow)
        self._buffer = aligned_buffer()

    @property
    def root(self) -> Path:
        """The root folder, for components such as the index that manage their own files."""
        return self._root

    def names(self, prefix: str = "") -> list[str]:
        """Return the sorted names of the files that start with `prefix`, without recursing."""
        folder, separator, _ = prefix.rpartition("/")
        try:
            with os.scandir(self._root / folder) as items:
                names = [folder + separator + item.name for item in items if item.is_file()]
        except FileNotFoundError, NotADirectoryError:  # no other error shows that there are none
            return []
        return sorted(name for name in names if name.startswith(prefix) and name != _LOCK_NAME)

    async def create(self, name: str) -> FileAppendFile:
        """Create a file, and make it and its folder entry durable.

        Raises FileExistsError, DiskFull and DiskFailure.
        """
        path = self._path(name)

        def make() -> int:
            make_folder(path.parent)
            create_file(SYSTEM_CALLS, path)
            return os.open(path, os.O_RDWR | os.O_CLOEXEC)

        descriptor = await self._thread.run(lambda: _translated(f"create {name}", make))
        return self._file(name, path, descriptor)

    async def open(self, name: str) -> FileAppendFile:
        """Open a file for reading and appending. Raises FileNotFoundError."""
        path = self._path(name)
        return self._file(name, path, os.open(path, os.O_RDWR | os.O_CLOEXEC))

    async def unlink(self, name: str) -> None:
        """Delete a file durably, and free its space."""
        path = self._path(name)
        await self._remover.run(lambda: _translated(f"unlink {name}", lambda: _remove(path)))

    async def replace(self, name: str, content: bytes) -> None:
        """Write a small file atomically and durably."""
        path = self._path(name)

        await self._thread.run(
            lambda: _translated(f"replace {name}", lambda: write_durably(path, content))
        )

    def read(self, name: str) -> bytes:
        """Read a whole small file. Raises FileNotFoundError."""
        return self._path(name).read_bytes()

    def free_bytes(self) -> int:
        """Return the free space that is available to this process."""
        state = os.statvfs(self._root)
        return state.f_bavail * state.f_frsize

    def total_bytes(self) -> int:
        """Return the size of the file system."""
        state = os.statvfs(self._root)
        return state.f_blocks * state.f_frsize

    def close(self) -> None:
        """Wait for queued operations, stop the threads and unlock the folder."""
        self._thread.stop()
        self._remover.stop()
        self._reads.close()
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1

    def _file(self, name: str, path: Path, descriptor: int) -> FileAppendFile:
        return FileAppendFile(
            name, path, descriptor, self._thread, self._descriptors, self._reads, self._buffer
        )

    def _path(self, name: str) -> Path:
        path = self._root / name
        if not name or name.startswith("/") or ".." in Path(name).parts:
            raise ValueError(f"invalid file name {name!r}: it must be relative to the disk's root")
        return path


def write_durably(path: Path, content: bytes, mode: int = 0o666) -> None:
    """Replace a small file atomically and durably. Raises OSError."""
    make_folder(path.parent)
    replace_file(SYSTEM_CALLS, path, content, mode)


def _remove(path: Path) -> None:
    """Delete a file durably, then free its space by truncating it in steps.

    Freeing a large file at once stalls the syncs of all other files, especially on a file system
    that discards freed blocks (TRIM). Truncation starts only after the deletion is durable, so a
    crash cannot bring back a partly truncated file.
    """
    with contextlib.ExitStack() as stack:
        file = None
        with contextlib.suppress(OSError):  # then the unlink frees it
            file = stack.enter_context(path.open("r+b", buffering=0))
        remove_file(SYSTEM_CALLS, path)
        if file is None or os.fstat(file.fileno()).st_nlink:  # a backup may have linked it
            return
        size_bytes = file.seek(0, os.SEEK_END)
        with contextlib.suppress(OSError):  # then closing frees the rest
            while (size_bytes := size_bytes - FREE_STEP_BYTES) > 0:
                file.truncate(size_bytes)
                time.sleep(_FREEING_PAUSE_S)


def _locked(path: Path) -> int:
    """Lock the file exclusively, and return its descriptor.

    The lock keeps other processes out of the data folder. Two processes that appended to the same
    files would destroy each other's acknowledged entries.
    """
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(descriptor)
        raise DiskFailure(f"{path.parent} is in use by another process") from error
    return descriptor


def _translated[T](what: str, call: Callable[[], T]) -> T:
    try:
        return call()
    except FileExistsError:
        raise
    except OSError as error:
        if error.errno in _NO_SPACE:
            raise DiskFull(f"cannot {what}: the disk is full") from error
        raise DiskFailure(f"cannot {what}: {error}") from error
