"""The index in RocksDB: raw bytes in one column family.

Each key starts with a letter that gives its kind. The keys and their values are:

    e | u64 ledger | u64 entry      -> u64 file id | u64 offset | u32 length
    s | u64 ledger                  -> ledger state
    u | u64 file id | u64 ledger    -> u64 bytes that the ledger has in the file
    n, f, p                         -> node state, list of files, replay position
    v | u64 ledger | u64 file id    -> the same as u
    t | u64 file id                 -> u64 sum of the file's u
    q                               -> the replay position at which t and v were last right

Releases up to 0.4.0 ignore t, v and q. Each of their starts advances p, which then differs from q.
"""

import contextlib
import logging
import shutil
import struct
from collections.abc import Iterator
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final

from rocksdict import WriteBatch, WriteOptions

from bookie.index import IndexBatch
from bookie.memory import WRITE_BUFFERS, MemoryShares
from bookie.record import FileId, Location, LogPosition
from ledger.wire import StripeFilter
from magnetar.errors import CorruptRecord, StorageError
from magnetar.ids import NO_ENTRY_ID, EntryId, LedgerId
from magnetar.runtime.clock import yield_to_loop
from magnetar.runtime.small_files import is_present
from metadata.rocks import RocksFolder

_ENTRY_KEY = struct.Struct(">cQQ")
_LEDGER_KEY = struct.Struct(">cQ")
_LOCATION = struct.Struct(">QQI")
_POSITION = struct.Struct(">QQ")
_SIZE = struct.Struct(">Q")
_SINGLE_BYTES: Final = [bytes([value]) for value in range(256)]
_HIGHEST: Final = 2**64 - 1
_KEYS_PER_BLOCK: Final = 64
"""A lower bound of the entries in one block of a RocksDB file."""
_PREFETCH_AHEAD: Final = 2_048
_DERIVED_AT_ONCE: Final = 2_048
_MAX_SINGLE_DELETIONS: Final = 128
_MAX_DELETED_RANGES: Final = 512
_KEYS_CHECKED_AT_START: Final = 1_024
_UNREADABLE: Final = ".unreadable"
"""The suffix of the marker file that flags a damaged index. It is next to the index folder."""

_log = logging.getLogger(__name__)


def discard_unflushed(folder: Path) -> None:
    """Set a closed index back to its last flush. In a copy, it may be newer than the log."""
    for write_ahead_log in folder.glob("*.log"):
        write_ahead_log.unlink()


class RocksIndex:
    """An `Index` that is stored in its own RocksDB folder."""

    def __init__(
        self, folder: Path, memory_budget_bytes: int = 0, *, only_copy: bool = False
    ) -> None:
        """Open the index.

        The index of an `only_copy` has a write-ahead log that is never synced. After a crash, it
        then still knows which entries a bad sector hides, as no other bookie does.

        A damaged index is moved aside, to be rebuilt from the log. Other errors raise StorageError,
        for example if another process uses the index or file descriptors have run out.
        """
        self._unreadable = folder.with_name(folder.name + _UNREADABLE)
        self._folder = folder
        self._only_copy = only_copy
        self._shares = MemoryShares.of(memory_budget_bytes)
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
            if is_present(folder):
                folder.rename(aside)
            self._unreadable.unlink(missing_ok=True)
            self._files = self._open(folder)
        self.damaged = False
        self._deleted_ranges = 0
        self._options = WriteOptions()
        self._options.disable_wal = not only_copy  # type: ignore[method-assign, assignment]

    def _open(self, folder: Path) -> RocksFolder:
        """Open the database, and read the first keys of each kind to detect damage early."""
        files = RocksFolder(
            folder,
            write_buffer_bytes=self._shares.write_buffer_bytes,
            write_buffers=WRITE_BUFFERS,
            cache_bytes=self._shares.index_cache_bytes,
            on_damage=self._found_damage,
        )
        try:
            for prefix in (b"s", b"t", b"u", b"v", b"n", b"f", b"p"):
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
        return RocksIndex(self._folder, self._shares.budget_bytes, only_copy=self._only_copy)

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
        pack_key, pack_location = _ENTRY_KEY.pack, _LOCATION.pack
        groups, locations = batch.groups, batch.locations
        if forgotten := dict.fromkeys(batch.forgotten):
            groups = [one for one in groups if one[0] not in forgotten]
            locations = [one for one in locations if one[0] not in forgotten]
        for ledger_id, entry_ids, location in groups:
            _put_group(changes, ledger_id, entry_ids, pack_location(*location))
        packed, value = None, b""
        for ledger_id, entry_id, location in locations:
            if location is not packed:
                packed, value = location, pack_location(*location)
            changes[pack_key(b"e", ledger_id, entry_id)] = value
        for ledger_id, state in batch.states.items():
            put(_LEDGER_KEY.pack(b"s", ledger_id), state)
        for ledger_id in forgotten:
            self._delete_entries(changes, ledger_id)
        for ledger_id in batch.pruned:
            changes.delete(_LEDGER_KEY.pack(b"s", ledger_id))
        for (file_id, ledger_id), size in batch.usage.items():
            _set_size(changes, _ENTRY_KEY.pack(b"u", file_id, ledger_id), size)
            _set_size(changes, _ENTRY_KEY.pack(b"v", ledger_id, file_id), size)
        for file_id, size in batch.file_bytes.items():
            _set_size(changes, _LEDGER_KEY.pack(b"t", file_id), size)
        if batch.node_state is not None:
            put(b"n", batch.node_state)
        if batch.files is not None:
            put(b"f", batch.files)
        if batch.position is not None:
            put(b"p", _POSITION.pack(*batch.position))
            put(b"q", _POSITION.pack(*batch.position))
        self._files.write(changes, self._options)
        if batch.position is not None and batch.position == self._incomplete_until:
            self._incomplete_until = None
        if self._deleted_ranges >= _MAX_DELETED_RANGES:
            self._deleted_ranges = 0
            self.flush_soon()

    def _delete_entries(self, changes: WriteBatch, ledger_id: LedgerId) -> None:
        """Avoid deleting a range: RocksDB then sorts all unflushed ones again for the next read."""
        prefix = _LEDGER_KEY.pack(b"e", ledger_id)
        if (keys := self._files.few_keys(prefix, _MAX_SINGLE_DELETIONS)) is None:
            changes.delete_range(prefix, _LEDGER_KEY.pack(b"e", ledger_id + 1))
            self._deleted_ranges += 1
        for key in keys or ():
            changes.delete(key)

    def flush(self) -> None:
        self._files.flush()

    def flush_soon(self) -> None:
        self._files.flush(wait=False)

    def close(self) -> None:
        # A damaged index is already marked for a rebuild at the next start.
        with contextlib.suppress(CorruptRecord), contextlib.closing(self._files):
            self._files.flush()

    def locate(
        self,
        ledger_id: LedgerId,
        first: EntryId,
        max_entries: int,
        max_bytes: int,
        stripes: StripeFilter | None = None,
    ) -> list[Location]:
        self._check_complete()
        if max_entries == 1:
            value = self._files.get(_ENTRY_KEY.pack(b"e", ledger_id, first))
            return [] if value is None else [_location(value)]
        found: list[Location] = []
        size = 0
        wanted: int = first
        for entry_id, location in self._entries(ledger_id, first):
            if entry_id < wanted:
                continue
            if entry_id > wanted:
                break
            wanted = wanted + 1 if stripes is None else stripes.after(wanted)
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

    def last_ledger(self) -> LedgerId:
        self._check_complete()
        key = self._files.last_key_to(_ENTRY_KEY.pack(b"e", _HIGHEST, _HIGHEST))
        return LedgerId(-1 if key is None else _ENTRY_KEY.unpack(key)[1])

    async def prefetch(self, ledger_id: LedgerId, entry_ids: range) -> None:
        if not entry_ids:
            return
        key = partial(_ENTRY_KEY.pack, b"e", ledger_id)
        is_cached = self._files.is_cached
        if not (is_cached(key(entry_ids[0])) and is_cached(key(entry_ids[-1]))):
            end = entry_ids.stop + min(_KEYS_PER_BLOCK * len(entry_ids), _PREFETCH_AHEAD)
            await self._files.prefetch(map(key, range(entry_ids.start, end, _KEYS_PER_BLOCK)))

    async def prefetch_ledger(self, ledger_id: LedgerId) -> None:
        keys = [
            _ENTRY_KEY.pack(b"e", ledger_id, _HIGHEST),
            _LEDGER_KEY.pack(b"s", ledger_id),
            _LEDGER_KEY.pack(b"v", ledger_id),
        ]
        if not all(map(self._files.is_cached, keys)):
            await self._files.prefetch(keys)

    def memory_bytes(self) -> int:
        return self._files.memory_bytes()

    def usage(self, file_id: FileId, ledger_id: LedgerId) -> int:
        return int.from_bytes(self._files.get(_ENTRY_KEY.pack(b"u", file_id, ledger_id)) or b"")

    def usage_of_file(self, file_id: FileId) -> Iterator[tuple[LedgerId, int]]:
        self._check_complete()
        for key, value in self._files.scan(_LEDGER_KEY.pack(b"u", file_id)):
            yield _ENTRY_KEY.unpack(key)[2], int.from_bytes(value)

    def usage_of_ledger(self, ledger_id: LedgerId) -> Iterator[tuple[FileId, int]]:
        for key, value in self._files.scan(_LEDGER_KEY.pack(b"v", ledger_id)):
            yield _ENTRY_KEY.unpack(key)[2], int.from_bytes(value)

    async def file_bytes(self) -> dict[FileId, int]:
        position = self._files.get(b"p")
        if position is None or position != self._files.get(b"q"):
            await self._derive_usage(position)
        return {
            _LEDGER_KEY.unpack(key)[1]: int.from_bytes(value)
            for key, value in self._files.scan(b"t")
        }

    async def _derive_usage(self, position: bytes | None) -> None:
        """Compute the keys that an older release did not keep up to date."""
        changes = WriteBatch(raw_mode=True)
        changes.delete_range(b"t", b"u")
        changes.delete_range(b"v", b"w")
        totals: dict[FileId, int] = {}
        for number, (key, value) in enumerate(self._files.scan(b"u"), 1):
            _, file_id, ledger_id = _ENTRY_KEY.unpack(key)
            totals[file_id] = totals.get(file_id, 0) + int.from_bytes(value)
            changes.put(_ENTRY_KEY.pack(b"v", ledger_id, file_id), value)
            if number % _DERIVED_AT_ONCE == 0:
                self._files.write(changes, self._options)
                changes = WriteBatch(raw_mode=True)
                await yield_to_loop()
        for file_id, size_bytes in totals.items():
            _set_size(changes, _LEDGER_KEY.pack(b"t", file_id), size_bytes)
        if position is not None:
            changes.put(b"q", position)
        self._files.write(changes, self._options)

    def node_state(self) -> bytes | None:
        return self._files.get(b"n")

    def files(self) -> bytes | None:
        return self._files.get(b"f")

    def position(self) -> LogPosition | None:
        value = self._files.get(b"p")
        return None if value is None else LogPosition._make(_POSITION.unpack(value))

    def _entries(self, ledger_id: LedgerId, first: EntryId) -> Iterator[tuple[EntryId, Location]]:
        prefix = _LEDGER_KEY.pack(b"e", ledger_id)
        packed = None
        for key, value in self._files.scan(prefix, _ENTRY_KEY.pack(b"e", ledger_id, first)):
            if value != packed:
                packed = value
                location = _location(value)
            yield _ENTRY_KEY.unpack(key)[2], location


def _put_group(changes: WriteBatch, ledger_id: LedgerId, entry_ids: range, value: bytes) -> None:
    """Put a key for each entry. Replacing a key's last byte is cheaper than packing a new one."""
    first = entry_ids.start
    while first < entry_ids.stop:
        key = _ENTRY_KEY.pack(b"e", ledger_id, first)
        prefix = key[:-1]
        endings = _SINGLE_BYTES[key[-1] : key[-1] + entry_ids.stop - first]
        for ending in endings:
            changes[prefix + ending] = value
        first += len(endings)


def _set_size(changes: WriteBatch, key: bytes, size_bytes: int) -> None:
    if size_bytes:
        changes.put(key, _SIZE.pack(size_bytes))
    else:
        changes.delete(key)


def _location(value: bytes) -> Location:
    return Location._make(_LOCATION.unpack(value))
