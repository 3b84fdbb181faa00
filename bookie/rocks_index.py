"""The index in RocksDB: raw bytes in one column family, without a write-ahead log.

Each key starts with a letter that gives its kind. The keys and their values are:

    e | u64 ledger | u64 entry      -> u64 file id | u64 offset | u32 length
    s | u64 ledger                  -> ledger state
    u | u64 file id | u64 ledger    -> u64 bytes that the ledger has in the file
    n, f, p                         -> node state, list of files, replay position
"""

from __future__ import annotations

import contextlib
import logging
import shutil
import struct
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Final

from rocksdict import WriteBatch, WriteOptions

from bookie.index import IndexBatch
from bookie.record import FileId, Location, LogPosition
from magnetar.errors import CorruptRecord, StorageError
from magnetar.ids import NO_ENTRY_ID, EntryId, LedgerId
from metadata.rocks import RocksFolder

_ENTRY_KEY = struct.Struct(">cQQ")
_LEDGER_KEY = struct.Struct(">cQ")
_LOCATION = struct.Struct(">QQI")
_POSITION = struct.Struct(">QQ")
_SIZE = struct.Struct(">Q")
_HIGHEST: Final = 2**64 - 1
_WRITE_BUFFER_BYTES: Final = 16 << 20
_KEYS_CHECKED_AT_START: Final = 1_024
_UNREADABLE: Final = ".unreadable"
"""The suffix of the marker file that flags a damaged index. It is next to the index folder."""

_log = logging.getLogger(__name__)


class RocksIndex:
    """An `Index` that is stored in its own RocksDB folder."""

    def __init__(self, folder: Path) -> None:
        """Open the index.

        A damaged index is moved aside, to be rebuilt from the log. Other errors raise StorageError,
        for example if another process uses the index or file descriptors have run out.
        """
        self._unreadable = folder.with_name(folder.name + _UNREADABLE)
        self._folder = folder
        self._incomplete_until: LogPosition | None = None
        try:
            if self._unreadable.exists():
                raise CorruptRecord(
                    f"the index in {folder} is marked as damaged after an earlier read error"
                )
            self._files = self._open(folder)
        except CorruptRecord as error:
            aside = folder.with_name(folder.name + ".damaged")
            _log.error(
                "%s; it is kept as %s, and the index is rebuilt from the log", error, aside.name
            )
            shutil.rmtree(aside, ignore_errors=True)
            if folder.exists():
                folder.rename(aside)
            self._unreadable.unlink(missing_ok=True)
            self._files = self._open(folder)
        self.damaged = False
        self._options = WriteOptions()
        self._options.disable_wal = True  # type: ignore[method-assign, assignment]

    def _open(self, folder: Path) -> RocksFolder:
        """Open the database, and read the first keys of each kind to detect damage early."""
        files = RocksFolder(
            folder,
            write_buffer_bytes=_WRITE_BUFFER_BYTES,
            write_buffers=3,
            on_damage=self._found_damage,
        )
        try:
            for prefix in (b"s", b"u", b"n", b"f", b"p"):
                for _ in islice(files.scan(prefix), _KEYS_CHECKED_AT_START):
                    pass
        except CorruptRecord:
            files.close()
            raise
        return files

    def _found_damage(self) -> None:
        """Mark the index for a rebuild at the next start. Its readable parts stay in use."""
        self.damaged = True
        if not self._unreadable.exists():
            _log.error("a part of the index cannot be read; the bookie's next start rebuilds it")
            with contextlib.suppress(OSError):
                self._unreadable.touch()

    def verify(self) -> Iterator[int]:
        return self._files.verify()

    def replacement(self) -> RocksIndex:
        with contextlib.suppress(StorageError):
            self._files.close()
        self._unreadable.touch()
        return RocksIndex(self._folder)

    def reopen(self, reached: LogPosition | None) -> None:
        self._incomplete_until = reached
        self._files.reopen()
        if self.position() == reached:
            self._incomplete_until = None

    def _check_complete(self) -> None:
        if self._incomplete_until is not None:
            raise CorruptRecord("the index is being brought up to date; try again soon")

    def write(self, batch: IndexBatch) -> None:
        if not batch.is_repeated:
            self._check_complete()
        changes = WriteBatch(raw_mode=True)
        put = changes.put
        packed, value = None, b""
        for ledger_id, entry_id, location in batch.locations:
            if location is not packed:
                packed, value = location, _LOCATION.pack(*location)
            put(_ENTRY_KEY.pack(b"e", ledger_id, entry_id), value)
        for ledger_id, state in batch.states.items():
            put(_LEDGER_KEY.pack(b"s", ledger_id), state)
        for ledger_id in batch.forgotten:
            changes.delete_range(
                _ENTRY_KEY.pack(b"e", ledger_id, 0), _ENTRY_KEY.pack(b"e", ledger_id + 1, 0)
            )
        for ledger_id in batch.pruned:
            changes.delete(_LEDGER_KEY.pack(b"s", ledger_id))
        for (file_id, ledger_id), size in batch.usage.items():
            key = _ENTRY_KEY.pack(b"u", file_id, ledger_id)
            if size:
                put(key, _SIZE.pack(size))
            else:
                changes.delete(key)
        if batch.node_state is not None:
            put(b"n", batch.node_state)
        if batch.files is not None:
            put(b"f", batch.files)
        if batch.position is not None:
            put(b"p", _POSITION.pack(*batch.position))
        self._files.write(changes, self._options)
        if batch.position is not None and batch.position == self._incomplete_until:
            self._incomplete_until = None

    def flush(self) -> None:
        self._files.flush()

    def flush_soon(self) -> None:
        self._files.flush(wait=False)

    def close(self) -> None:
        # A damaged index is already marked for a rebuild at the next start.
        with contextlib.suppress(CorruptRecord), contextlib.closing(self._files):
            self._files.flush()

    def locate(
        self, ledger_id: LedgerId, first: EntryId, max_entries: int, max_bytes: int
    ) -> list[Location]:
        self._check_complete()
        if max_entries == 1:
            value = self._files.get(_ENTRY_KEY.pack(b"e", ledger_id, first))
            return [] if value is None else [_location(value)]
        found: list[Location] = []
        size = 0
        for entry_id, location in self._entries(ledger_id, first):
            if entry_id != first + len(found):
                break
            if not found or location != found[-1]:
                size += location.length
                if found and size > max_bytes:
                    break
            found.append(location)
            if len(found) == max_entries:
                break
        return found

    def last_entry(self, ledger_id: LedgerId) -> EntryId:
        self._check_complete()
        key = self._files.last_key_to(_ENTRY_KEY.pack(b"e", ledger_id, _HIGHEST))
        prefix = _LEDGER_KEY.pack(b"e", ledger_id)
        if key is None or len(key) != _ENTRY_KEY.size or not key.startswith(prefix):
            return NO_ENTRY_ID
        return EntryId(_ENTRY_KEY.unpack(key)[2])

    def state(self, ledger_id: LedgerId) -> bytes | None:
        self._check_complete()
        return self._files.get(_LEDGER_KEY.pack(b"s", ledger_id))

    def states(self) -> Iterator[tuple[LedgerId, bytes]]:
        self._check_complete()
        for key, value in self._files.scan(b"s"):
            yield LedgerId(_LEDGER_KEY.unpack(key)[1]), value

    def ledgers(self) -> Iterator[LedgerId]:
        self._check_complete()
        ledger_id = 0
        while True:
            key = self._files.first_key_from(_ENTRY_KEY.pack(b"e", ledger_id, 0))
            if key is None or key[:1] != b"e":
                return
            ledger_id = _ENTRY_KEY.unpack(key)[1]
            yield LedgerId(ledger_id)
            ledger_id += 1

    def usage(self) -> Iterator[tuple[FileId, LedgerId, int]]:
        for key, value in self._files.scan(b"u"):
            _, file_id, ledger_id = _ENTRY_KEY.unpack(key)
            yield FileId(file_id), LedgerId(ledger_id), _SIZE.unpack(value)[0]

    def node_state(self) -> bytes | None:
        return self._files.get(b"n")

    def files(self) -> bytes | None:
        return self._files.get(b"f")

    def position(self) -> LogPosition | None:
        value = self._files.get(b"p")
        return None if value is None else LogPosition._make(_POSITION.unpack(value))

    def _entries(self, ledger_id: LedgerId, first: EntryId) -> Iterator[tuple[EntryId, Location]]:
        prefix = _LEDGER_KEY.pack(b"e", ledger_id)
        for key, value in self._files.scan(prefix, _ENTRY_KEY.pack(b"e", ledger_id, first)):
            yield EntryId(_ENTRY_KEY.unpack(key)[2]), _location(value)


def _location(value: bytes) -> Location:
    return Location._make(_LOCATION.unpack(value))
