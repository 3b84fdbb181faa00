"""An `ObjectStore` in a folder, which is local or shared by several machines.

Each store has its own daemon threads, so a network file system that hangs blocks no other file or
lookup, and does not keep the process from exiting.
"""

import asyncio
import errno
import os
import stat
import threading
from collections.abc import AsyncIterable, AsyncIterator, Callable, Collection
from contextlib import suppress
from functools import partial
from io import BufferedWriter
from pathlib import Path
from typing import Final

from magnetar.runtime.file_sync import sync_data, sync_folder
from magnetar.runtime.small_files import is_present
from serverlib.runtime.object_store import ObjectInfo, ObjectNotFound, ObjectStoreError, check_key

THREADS: Final = 8
UNFINISHED: Final = ".unfinished"
SYNC_BYTES: Final = 8 << 20
"""A put syncs this often, because one large sync would delay a bookie on the same disk."""
BUFFER_BYTES: Final = 4 << 20
"""A longer read may be for a whole object, so it gets no buffer of that length in advance."""
_CREATE_ATTEMPTS: Final = 10
_NO_SUCH_FILE: Final = (FileNotFoundError, NotADirectoryError, IsADirectoryError)


class FolderStore:
    """Keeps each object in a file below `root`. The root must exist.

    A listing does not enter symbolic links, so a sweep cannot leave the folder.

    Other users cannot read what it creates, and the group gets the permissions that it has on the
    root, whatever the umask is.
    """

    def __init__(self, root: Path) -> None:
        self._root = root
        self._threads = asyncio.Semaphore(THREADS)

    @property
    def location(self) -> str:
        return str(self._root)

    async def put(self, key: str, parts: AsyncIterable[bytes]) -> None:
        file = _NewFile(self._root, self._path(key))
        try:
            await self._run(f"create {key}", file.create)
            async for part in parts:
                await self._run(f"write {key}", partial(file.write, part))
            await self._run(f"write {key}", file.finish)
        except BaseException:
            with suppress(RuntimeError):  # the interpreter is exiting
                _start_thread(file.discard)
            raise

    async def get(self, key: str, offset: int, length: int) -> bytes:
        # glibc keeps freed memory per thread, so the reading threads allocate no blocks.
        buffer = bytearray(length if length <= BUFFER_BYTES else 0)
        read = partial(self._read, self._path(key), offset, length, buffer)
        found = await self._run(f"read {key}", read)
        if found is None:
            raise ObjectNotFound(f"cannot read {key} in {self._root}: there is no such file")
        return bytes(found)

    async def list(self, folder: str) -> AsyncIterator[ObjectInfo]:
        check_key(folder)
        left = [folder]
        while left:
            key = left.pop()
            files, folders = await self._run(f"list {key}", partial(self._scan, key))
            left += folders
            for found in files:
                yield found

    async def folders(self, folder: str) -> Collection[str]:
        check_key(folder)
        _, found = await self._run(f"list {folder}", partial(self._scan, folder))
        return [key.removeprefix(f"{folder}/") for key in found]

    async def delete(self, key: str) -> None:
        await self._run(f"delete {key}", partial(_delete, self._root, self._path(key)))

    def _path(self, key: str) -> Path:
        check_key(key)
        return self._root / key

    async def _run[Result](self, action: str, work: Callable[[], Result]) -> Result:
        """Run `work` on a thread, which counts against `THREADS` even if the caller gives up."""
        loop = asyncio.get_running_loop()
        outcome: asyncio.Future[Result] = loop.create_future()

        def report(settle: Callable[[], None]) -> None:
            self._threads.release()
            if not outcome.cancelled():
                settle()

        def run() -> None:
            try:
                settle = partial(outcome.set_result, work())
            except Exception as error:
                settle = partial(outcome.set_exception, error)
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(report, settle)

        failed = f"cannot {action} in {self._root}"
        await self._threads.acquire()
        try:
            _start_thread(run)
        except RuntimeError as error:
            self._threads.release()
            raise ObjectStoreError(f"{failed}: {error}") from error
        try:
            return await outcome
        except OSError as error:
            raise ObjectStoreError(f"{failed}: {error.strerror or error}") from error

    def _read(
        self, path: Path, offset: int, length: int, buffer: bytearray
    ) -> bytes | memoryview | None:
        try:
            with path.open("rb") as file:
                file.seek(offset)
                if buffer:
                    return memoryview(buffer)[: file.readinto(buffer)]
                return file.read(max(min(length, os.fstat(file.fileno()).st_size - offset), 0))
        except _NO_SUCH_FILE:
            _check_root(self._root)
            return None

    def _scan(self, key: str) -> tuple[tuple[ObjectInfo, ...], tuple[str, ...]]:
        try:
            with os.scandir(self._root / key) as entries:
                found = [*entries]
        except _NO_SUCH_FILE:
            _check_root(self._root)
            return (), ()
        files, folders = [], []
        for entry in found:
            with suppress(FileNotFoundError):
                if entry.is_dir(follow_symlinks=False):
                    folders.append(f"{key}/{entry.name}")
                elif _is_file(entry):
                    files.append(ObjectInfo(f"{key}/{entry.name}", entry.stat().st_size))
        return tuple(files), tuple(folders)


class _NewFile:
    """The file of a put. `discard` may be called before, during or after any other method."""

    def __init__(self, root: Path, path: Path) -> None:
        self._root = root
        self._path = path
        self._unfinished = path.with_name(path.name + UNFINISHED)
        self._lock = threading.Lock()
        self._file: BufferedWriter | None = None
        self._discarded = False
        self._unsynced_bytes = 0

    def create(self) -> None:
        with self._lock:
            for _ in range(_CREATE_ATTEMPTS):
                if self._discarded:
                    return
                _check_root(self._root)
                with suppress(FileNotFoundError):  # a delete has removed a folder that was empty
                    mode = self._root.stat().st_mode & (stat.S_ISGID | stat.S_IRWXG) | stat.S_IRWXU
                    for folder in reversed(_folders_of(self._root, self._path)):
                        with suppress(FileExistsError):
                            folder.mkdir(mode)
                            _set_mode(folder, mode)
                    self._unfinished.unlink(missing_ok=True)
                    self._file = self._unfinished.open("xb")
                    _set_mode(self._unfinished, mode & 0o660)
                    return
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))

    def write(self, part: bytes) -> None:
        with self._lock:
            if self._file is not None:
                self._unsynced_bytes += self._file.write(part)
                if self._unsynced_bytes >= SYNC_BYTES:
                    self._sync(self._file)

    def finish(self) -> None:
        with self._lock:
            if self._file is not None:
                self._sync(self._file)
                self._file.close()
                self._unfinished.replace(self._path)
                for folder in (*_folders_of(self._root, self._path), self._root):
                    sync_folder(folder)

    def discard(self) -> None:
        with self._lock:
            file, self._file, self._discarded = self._file, None, True
            if file is not None:
                with suppress(OSError):
                    file.close()
            with suppress(OSError):
                _delete(self._root, self._unfinished)

    def _sync(self, file: BufferedWriter) -> None:
        file.flush()
        sync_data(file.fileno())
        self._unsynced_bytes = 0


def _start_thread(work: Callable[[], None]) -> None:
    threading.Thread(target=work, name="folder-store", daemon=True).start()


def _set_mode(path: Path, mode: int) -> None:
    with suppress(OSError):  # some network file systems have no modes
        path.chmod(mode)


def _is_file(entry: os.DirEntry[str]) -> bool:
    """Return whether the entry is a file or a link to one. Raises OSError if that is unknown."""
    try:
        return entry.is_file()
    except OSError as error:
        if error.errno in (errno.ELOOP, errno.ENOTDIR):  # a link that leads nowhere
            return False
        raise


def _check_root(root: Path) -> None:
    if not (is_present(root) and stat.S_ISDIR(root.stat().st_mode)):
        raise OSError("the folder does not exist; create or mount it")


def _folders_of(root: Path, path: Path) -> tuple[Path, ...]:
    """Return the folders between a file and the root, innermost first."""
    return tuple(root / one for one in path.relative_to(root).parents[:-1])


def _delete(root: Path, path: Path) -> None:
    """Delete durably, so that a power cut cannot bring back a summary without its objects (B3)."""
    try:
        path.unlink()
    except _NO_SUCH_FILE:
        _check_root(root)
    with suppress(OSError):  # the first folder that is not empty
        for folder in _folders_of(root, path):
            folder.rmdir()
    for folder in (*_folders_of(root, path), root):
        with suppress(*_NO_SUCH_FILE):
            return sync_folder(folder)
