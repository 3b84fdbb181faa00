"""A RocksDB wrapper for the embedded metadata store and for the index of a bookie.

The wrapper raises errors that the RocksDB library hides. For example, the library silently ends an
iteration at an unreadable block. Errors are classified by their remedy. The library is used only in
raw mode, because its other mode unpickles the stored data.

The library also cannot tell a damaged log from a torn last write, and silently drops all that
follows. The wrapper therefore notes the number of the last durable change in a file of its own, and
refuses a database that ends before it. A read error is different: the library refuses it by itself.

On macOS the library syncs without `F_FULLFSYNC`. The wrapper therefore flushes the drive's cache
itself wherever a caller relies on durability.
"""

import asyncio
import contextlib
import errno
import os
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final
from weakref import WeakSet

from rocksdict import (
    AccessType,
    BlockBasedIndexType,
    BlockBasedOptions,
    Cache,
    DBRecoveryMode,
    Options,
    Rdict,
    RdictIter,
    ReadOptions,
    WriteBatch,
    WriteOptions,
)

from magnetar.errors import CorruptRecord, DiskFailure, StorageError
from magnetar.runtime.disk import DiskFull, OutOfResources
from magnetar.runtime.file_sync import flush_drive_cache, make_folder
from magnetar.runtime.small_files import is_present

MAX_OPEN_FILES: Final = 256
MAX_INFORMATION_LOG_BYTES: Final = 4 << 20
CONFIRMED: Final = "CONFIRMED"
"""The file with the sequence number (u64) of a durable change. If it is empty, that number is 0."""

_PREFETCH_THREADS: Final = 4
_MEMORY_PROPERTIES: Final = (
    "size-all-mem-tables",
    "block-cache-usage",
    "estimate-table-readers-mem",
)
_VERIFY_ATTEMPTS: Final = 5
_IN_USE: Final = ("While lock file", "lock hold by")
_DISK_FULL: Final = ("No space left on device", "Disk quota exceeded")
_HOST_PROBLEMS: Final = {
    "Too many open files": "raise the limit of open files (ulimit -n, LimitNOFILE)",
    "Cannot allocate memory": "give the process more memory",
    "Permission denied": "the folder must belong to the user of this process",
    "Read-only file system": "mount it writable",
}
"""Maps RocksDB error texts to remedies. These texts indicate a problem of the host, not damaged
data.
"""


class UnreadableFiles(CorruptRecord):
    """The disk has reported an error. Unlike other damage, it may pass."""


class _Cursor:
    """Holds a RocksDB iterator, so that `RocksFolder.close` can release the iterator.

    The database stays locked as long as any iterator exists. If code held the iterator in a local
    variable, an exception's traceback could keep the iterator alive after `close`.
    """

    def __init__(self, iterator: RdictIter) -> None:
        self.iterator: RdictIter | None = iterator

    def __call__(self) -> RdictIter:
        if self.iterator is None:
            raise OutOfResources("the database was closed during a read")
        return self.iterator


class RocksFolder:
    """A RocksDB database in one folder.

    Methods raise DiskFull or OutOfResources for problems that may be temporary, and CorruptRecord
    for damaged data.
    """

    def __init__(
        self,
        folder: Path,
        *,
        write_buffer_bytes: int,
        write_buffers: int = 2,
        cache_bytes: int | None = None,
        on_damage: Callable[[], None] = lambda: None,
    ) -> None:
        """Open or create the database.

        Raises DiskFailure if another process is using the database, and CorruptRecord if it has
        lost durable changes. `on_damage` is called whenever data turns out to be unreadable.
        """
        self._folder = folder
        self._confirmed = folder / CONFIRMED
        self._on_damage = on_damage
        self._options = _options(write_buffer_bytes, write_buffers)
        if cache_bytes is not None:
            self._options.set_block_based_table_factory(_table_options(cache_bytes))
        self._prefetching: ThreadPoolExecutor | None = None
        self._db: Rdict | None = None
        self._cursors: WeakSet[_Cursor] = WeakSet()
        self._refuse_if_damaged()
        self._open()

    def _refuse_if_damaged(self) -> None:
        """Read the files without changing them, because opening deletes a damaged log."""
        confirmed, options = None, Options(raw_mode=True)
        options.set_max_open_files(MAX_OPEN_FILES)
        try:
            if is_present(self._confirmed):
                confirmed = int.from_bytes(self._confirmed.read_bytes())
            elif is_present(self._folder / "CURRENT"):  # of release 0.6 or earlier
                options.set_wal_recovery_mode(DBRecoveryMode.tolerate_corrupted_tail_records())
            else:
                return
        except OSError as error:
            error.filename = error.filename or str(self._confirmed)
            raise self._translate("cannot be opened", error) from error
        with contextlib.closing(self._read_only(options)) as reader:
            found = reader.latest_sequence_number()
        if confirmed is not None and found < confirmed:
            self._on_damage()
            raise CorruptRecord(
                f"{self._folder} is damaged: its files end at change {found:,}, but"
                f" {confirmed:,} were confirmed"
            )

    def _confirm(self, sequence_number: int) -> None:
        """Note a durable change. The note needs no sync, because an older one is also true."""
        with contextlib.suppress(OSError):
            descriptor = os.open(self._confirmed, os.O_WRONLY | os.O_CREAT, 0o600)
            try:
                os.write(descriptor, sequence_number.to_bytes(8))
            finally:
                os.close(descriptor)

    def _open(self) -> None:
        # Set for its column family too: the library would otherwise use the options of its
        # creation.
        options = self._options
        try:
            make_folder(self._folder)
            self._db = Rdict(str(self._folder), options, column_families={"default": options})
        except Exception as error:  # rocksdict raises bare Exceptions
            raise self._translate("cannot be opened", error) from error

    def reopen(self) -> None:
        """Close and reopen the database, which is needed to write again after a failed write.

        Data that was neither flushed nor written with `sync` is lost.
        """
        with contextlib.suppress(StorageError):
            self.close()
        self._refuse_if_damaged()
        self._open()

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes | None = self._opened().get(key)
        except Exception as error:
            raise self._translate("cannot be read", error) from error
        return value

    def is_cached(self, key: bytes) -> bool:
        """Return whether a lookup or a seek at this key needs no read from a file."""
        return self._db is None or not self._db.key_may_exist(_absent_beside(key))

    async def prefetch(self, keys: Iterable[bytes]) -> None:
        """Load the blocks around the keys into the cache, on a thread.

        Lookups and iterators hold the GIL while they wait for the disk, so they would stop the
        event loop from any thread. The library releases it only to look up a list of keys.
        """
        if self._prefetching is None:
            self._prefetching = ThreadPoolExecutor(_PREFETCH_THREADS, "prefetch")
        with contextlib.suppress(Exception):  # the lookup that follows reports the problem
            absent: list[Any] = [*map(_absent_beside, keys)]
            loop = asyncio.get_running_loop()
            await loop.run_in_executor(self._prefetching, self._opened().get, absent)

    def memory_bytes(self) -> int:
        """Return the memory of the write buffers, the cache and the open files."""
        if (db := self._db) is None:
            return 0
        return sum(db.property_int_value(f"rocksdb.{name}") or 0 for name in _MEMORY_PROPERTIES)

    def scan(self, prefix: bytes = b"", start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yield the (key, value) pairs whose keys begin with `prefix`, in ascending order from the
        key `start`.
        """
        cursor = self._cursor()
        cursor().seek(max(start, prefix))
        while (key := self._key(cursor)) is not None and key.startswith(prefix):
            yield key, cursor().value()
            cursor().next()

    def few_keys(self, prefix: bytes, limit: int) -> list[bytes] | None:
        """Return the keys with a prefix, or None if that means passing over more than `limit`.

        Deleted keys count too, also those behind the prefix. None is also the result of an error.
        """
        options, keys = ReadOptions(), list[bytes]()
        options.set_max_skippable_internal_keys(limit)
        cursor = self._cursor(options)
        cursor().seek(prefix)
        while cursor().valid() and len(keys) <= limit:
            if not (key := cursor().key()).startswith(prefix):
                return keys
            keys.append(key)
            cursor().next()
        with contextlib.suppress(Exception):
            cursor().status()
            return None if cursor().valid() else keys
        return None

    def first_key_from(self, start: bytes) -> bytes | None:
        """Return the lowest key >= `start`, or None."""
        cursor = self._cursor()
        cursor().seek(start)
        return self._key(cursor)

    def last_key_to(self, end: bytes) -> bytes | None:
        """Return the highest key <= `end`, or None."""
        cursor = self._cursor()
        cursor().seek_for_prev(end)
        return self._key(cursor)

    def verify(self) -> Iterator[int]:
        """Read all records from disk to detect damage, and yield the size of each record.

        The reads bypass the database's caches, which could hide damage until the next restart.
        """
        cursor = _Cursor(self._second_reader().iter(ReadOptions()))
        cursor().seek_to_first()
        while (key := self._key(cursor)) is not None:
            yield len(key) + len(cursor().value())
            cursor().next()

    def _second_reader(self) -> Rdict:
        options = Options(raw_mode=True)
        options.set_max_open_files(-1)  # open files stay readable when a compaction deletes them
        return self._read_only(options)

    def _read_only(self, options: Options) -> Rdict:
        read_only = AccessType.read_only(False)
        for _ in range(_VERIFY_ATTEMPTS):
            try:
                return Rdict(str(self._folder), options, {"default": options}, read_only)
            except Exception as error:  # perhaps only a compaction at the same moment
                failure = error
        raise self._translate("cannot be opened", failure) from failure

    def _cursor(self, options: ReadOptions | None = None) -> _Cursor:
        cursor = _Cursor(self._opened().iter(options or ReadOptions()))
        self._cursors.add(cursor)
        return cursor

    def _key(self, cursor: _Cursor) -> bytes | None:
        """Return the cursor's key, or None at the end.

        Raises if the iterator stopped at an unreadable block.
        """
        if cursor().valid():
            key: bytes = cursor().key()
            return key
        try:
            cursor().status()
        except Exception as error:
            raise self._translate("cannot be read", error) from error
        return None

    def write(self, changes: WriteBatch, options: WriteOptions) -> None:
        """Write a batch atomically."""
        try:
            self._opened().write(changes, options)
        except Exception as error:
            raise self._translate("cannot be written", error) from error

    def write_durably(self, changes: WriteBatch) -> None:
        """Write a batch atomically, and sync it to disk."""
        options = WriteOptions()
        options.sync = True
        self.write(changes, options)
        try:
            flush_drive_cache(self._folder)
        except OSError as error:
            raise self._translate("cannot be synced", error) from error
        self._confirm(self._opened().latest_sequence_number())

    def flush(self, *, wait: bool = True) -> None:
        """Make all earlier unsynced writes durable."""
        try:
            written = self._opened().latest_sequence_number()
            self._opened().flush(wait)
            if wait:
                flush_drive_cache(self._folder)
                self._confirm(written)
        except Exception as error:
            raise self._translate("cannot be flushed", error) from error

    def close(self) -> None:
        """Close the database. The database counts as closed even if this method raises an error."""
        db, self._db = self._db, None
        if self._prefetching is not None:
            self._prefetching.shutdown()
            self._prefetching = None
        for cursor in self._cursors:
            cursor.iterator = None
        if db is not None:
            try:
                db.close()
            except Exception as error:
                raise self._translate("cannot be closed cleanly", error) from error

    def _opened(self) -> Rdict:
        if self._db is None:
            raise OutOfResources(f"{self._folder} is not open")
        return self._db

    def _translate(self, problem: str, error: Exception) -> StorageError:
        if isinstance(error, StorageError):
            return error
        text = str(error).replace(str(self._folder), "")  # a path may contain any text
        if any(marker in text for marker in _IN_USE) and "Permission denied" not in text:
            return DiskFailure(f"{self._folder} is in use by another process")
        if any(marker in text for marker in _DISK_FULL):
            return DiskFull(f"{self._folder} {problem}: its disk is full")
        for marker, advice in _HOST_PROBLEMS.items():
            if marker in text:
                return OutOfResources(f"{self._folder} {problem}: {marker.lower()}; {advice}")
        self._on_damage()
        kind = UnreadableFiles if os.strerror(errno.EIO) in text else CorruptRecord
        return kind(f"{self._folder} {problem}: {error}")


def _absent_beside(key: bytes) -> bytes:
    """Return the next possible key. Like a seek, the search for an absent key reads every level."""
    return key + b"\0"


def _table_options(cache_bytes: int) -> BlockBasedOptions:
    options = BlockBasedOptions()
    options.set_block_cache(Cache(cache_bytes))
    # Otherwise each open file keeps the list of all its blocks in memory, outside the cache.
    options.set_index_type(BlockBasedIndexType.two_level_index_search())
    return options


def _options(write_buffer_bytes: int, write_buffers: int) -> Options:
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_write_buffer_size(write_buffer_bytes)
    options.set_max_write_buffer_number(write_buffers)
    options.set_max_background_jobs(2)
    options.set_max_open_files(MAX_OPEN_FILES)
    options.set_keep_log_file_num(2)
    options.set_max_log_file_size(MAX_INFORMATION_LOG_BYTES)
    return options
