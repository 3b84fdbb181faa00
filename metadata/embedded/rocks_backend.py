"""Stores the embedded store's data in RocksDB, with one synced write for each batch of changes.

The keys are:

- `n` + path: a node
- `s` + session id (u64): a session of another process
- `c`: the counter for session ids
- `f`: the format version

Values are raw bytes after a format byte, and are never pickled.
"""

import asyncio
import struct
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from rocksdict import WriteBatch

from magnetar.errors import CorruptRecord, NotSupported
from magnetar.runtime.disk import DiskFull, OutOfResources
from magnetar.runtime.file_sync import needs_drive_flush
from metadata.embedded.store import Batch, StoredState
from metadata.rocks import CONFIRMED, RocksFolder, UnreadableFiles
from metadata.tree import Node

FORMAT: Final = 1
_NODE: Final = struct.Struct(">BIQ")
_SESSION: Final = struct.Struct(">Q")
_MILLIS: Final = struct.Struct(">BI")
_COUNTER: Final = struct.Struct(">BQ")
_IF_UNREADABLE: Final = (
    "nothing was discarded, so check the disk and start again. If it stays unreadable, restore a"
    " backup"
)


class RocksBackend:
    """Stores the tree in RocksDB.

    The constructor opens the database, and raises StorageError if that fails or another process is
    using the directory.
    """

    def __init__(self, directory: Path) -> None:
        try:
            self._files = RocksFolder(directory, write_buffer_bytes=16 << 20)
        except UnreadableFiles as error:
            raise UnreadableFiles(f"{error}; {_IF_UNREADABLE}") from error
        except CorruptRecord as error:
            raise CorruptRecord(
                f"{error}; its files were left unchanged. Restore a backup, or keep a copy of the"
                f" folder and make {directory / CONFIRMED} an empty file, which gives up all"
                " changes after the damage"
            ) from error
        self._thread = ThreadPoolExecutor(1, "metadata-disk")

    def load(self) -> StoredState:
        """Read the whole stored state.

        Raises NotSupported for files of a newer release, and CorruptRecord for malformed ones.
        """
        try:
            return self._load()
        except UnreadableFiles as error:
            raise UnreadableFiles(f"{error}; {_IF_UNREADABLE}") from error

    def _load(self) -> StoredState:
        state = StoredState({}, {}, 1)
        found = self._files.get(b"f")
        if found is not None and found[0] > FORMAT:
            raise NotSupported(
                f"the metadata files have the unsupported format version {found[0]}; upgrade this"
                " process"
            )
        for key, value in self._files.scan():
            try:
                _load_one(state, key, value)
            except (struct.error, UnicodeDecodeError, IndexError) as error:
                raise CorruptRecord(f"malformed metadata under key {key!r}") from error
        return state

    async def write(self, batch: Batch) -> None:
        # RocksDB's binding holds the GIL while it syncs, so a thread would not free the loop.
        # Only macOS flushes the drive's cache afterwards, which releases the GIL and takes longer.
        if needs_drive_flush():
            await asyncio.get_running_loop().run_in_executor(self._thread, self._write, batch)
        else:
            self._write(batch)

    def _write(self, batch: Batch) -> None:
        writes = WriteBatch(raw_mode=True)
        for path, node in batch.nodes.items():
            key = b"n" + path.encode()
            if node is None:
                writes.delete(key)
            else:
                value, version, session_id = node
                writes.put(key, _NODE.pack(FORMAT, version, session_id) + value)
        for session_id, timeout_s in batch.sessions.items():
            key = b"s" + _SESSION.pack(session_id)
            if timeout_s is None:
                writes.delete(key)
            else:
                writes.put(key, _MILLIS.pack(FORMAT, round(timeout_s * 1000)))
        writes.put(b"c", _COUNTER.pack(FORMAT, batch.next_session_id))
        writes.put(b"f", bytes([FORMAT]))
        try:
            self._files.write_durably(writes)
        except DiskFull, OutOfResources:
            # The library refuses writes after an error. All earlier batches were synced, and one
            # that was written in part or completely may be written again.
            self._files.reopen()
            self._files.write_durably(writes)

    async def close(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            await loop.run_in_executor(self._thread, self._files.close)
        finally:
            self._thread.shutdown()


def _load_one(state: StoredState, key: bytes, value: bytes) -> None:
    kind, rest = key[:1], key[1:]
    if kind == b"n":
        _, version, session_id = _NODE.unpack_from(value)
        state.nodes[rest.decode()] = Node(value[_NODE.size :], version, session_id)
    elif kind == b"s":
        state.sessions[_SESSION.unpack(rest)[0]] = _MILLIS.unpack(value)[1] / 1000
    elif kind == b"c":
        state.next_session_id = _COUNTER.unpack(value)[1]
    elif kind != b"f":
        raise struct.error("unknown kind of key")
