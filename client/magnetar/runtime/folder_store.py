"""An `ObjectStore` in a folder, which is local or shared by several machines.

Each store has its own threads, so a network file system that hangs blocks no other file or lookup.
"""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import AsyncIterable, AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from io import BufferedWriter
from pathlib import Path
from typing import Final, TypeVar

from magnetar.errors import InvalidArgument
from magnetar.runtime.file_sync import sync_data, sync_folder
from magnetar.runtime.object_store import ObjectInfo, ObjectNotFound, ObjectStoreError

THREADS: Final = 8
UNFINISHED: Final = ".unfinished"
SYNC_BYTES: Final = 8 << 20
"""A put syncs this often, because one large sync would delay a bookie on the same disk."""
_CREATE_ATTEMPTS: Final = 10

_Result = TypeVar("_Result")


class FolderStore:
    """Keeps each object in a file below `root`. The root must exist."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._threads = ThreadPoolExecutor(THREADS, "folder-store")

    @property
    def location(self) -> str:
        return str(self._root)

    async def put(self, key: str, parts: AsyncIterable[bytes]) -> None:
        path = self._path(key)
        unfinished = path.with_name(path.name + UNFINISHED)
        file = await self._run(f"create {key}", partial(self._create, unfinished))
        try:
            unsynced_bytes = 0
            async for part in parts:
                await self._run(f"write {key}", partial(file.write, part))
                if (unsynced_bytes := unsynced_bytes + len(part)) >= SYNC_BYTES:
                    await self._run(f"write {key}", partial(_sync, file))
                    unsynced_bytes = 0
            await self._run(f"write {key}", partial(self._finish, file, unfinished, path))
        except BaseException:
            with suppress(RuntimeError):  # the interpreter is exiting
                self._threads.submit(self._discard, file, unfinished)
            raise

    async def get(self, key: str, offset: int, length: int) -> bytes:
        return await self._run(f"read {key}", partial(_read, self._path(key), offset, length))

    async def list(self, folder: str) -> AsyncIterator[ObjectInfo]:
        left = [folder]
        while left:
            key = left.pop()
            files, folders = await self._run(f"list {key}", partial(self._scan, key))
            left += folders
            for found in files:
                yield found

    async def delete(self, key: str) -> None:
        await self._run(f"delete {key}", partial(self._delete, self._path(key)))

    def _path(self, key: str) -> Path:
        if any(part in ("", ".", "..") or "\0" in part for part in key.split("/")):
            raise InvalidArgument(f"{key!r} is not the key of an object")
        return self._root / key

    async def _run(self, action: str, work: Callable[[], _Result]) -> _Result:
        try:
            return await asyncio.get_running_loop().run_in_executor(self._threads, work)
        except OSError as error:
            kind = ObjectNotFound if error.errno == errno.ENOENT else ObjectStoreError
            raise kind(f"cannot {action} in {self._root}: {error.strerror or error}") from error

    def _folders_of(self, path: Path) -> tuple[Path, ...]:
        """Return the folders between a file and the root, innermost first."""
        return tuple(self._root / one for one in path.relative_to(self._root).parents[:-1])

    def _create(self, path: Path) -> BufferedWriter:
        for _ in range(_CREATE_ATTEMPTS):
            with suppress(FileNotFoundError):  # a delete has removed a folder that was empty
                for folder in reversed(self._folders_of(path)):
                    folder.mkdir(exist_ok=True)
                return path.open("wb")
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))

    def _finish(self, file: BufferedWriter, unfinished: Path, path: Path) -> None:
        _sync(file)
        file.close()
        unfinished.replace(path)
        for folder in (*self._folders_of(path), self._root):
            sync_folder(folder)

    def _discard(self, file: BufferedWriter, unfinished: Path) -> None:
        with suppress(OSError):
            file.close()
        with suppress(OSError):
            self._delete(unfinished)

    def _scan(self, key: str) -> tuple[tuple[ObjectInfo, ...], tuple[str, ...]]:
        try:
            with os.scandir(self._path(key)) as entries:
                found = [*entries]
        except FileNotFoundError:
            self._root.stat()
            return (), ()
        files, folders = [], []
        for entry in found:
            with suppress(FileNotFoundError):
                if entry.is_dir():
                    folders.append(f"{key}/{entry.name}")
                else:
                    files.append(ObjectInfo(f"{key}/{entry.name}", entry.stat().st_size))
        return tuple(files), tuple(folders)

    def _delete(self, path: Path) -> None:
        path.unlink(missing_ok=True)
        with suppress(OSError):  # the first folder that is not empty
            for folder in self._folders_of(path):
                folder.rmdir()


def _sync(file: BufferedWriter) -> None:
    file.flush()
    sync_data(file.fileno())


def _read(path: Path, offset: int, length: int) -> bytes:
    with path.open("rb") as file:
        file.seek(offset)
        return file.read(length)
