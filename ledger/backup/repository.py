"""The backups in an object store.

    backups/SERIES/summaries/BACKUP_ID
    backups/SERIES/manifests/BACKUP_ID
    backups/SERIES/ledgers/LEDGER/FIRST-END-RANDOM
    backups/SERIES/ledgers/LEDGER/FIRST-END-RANDOM.damaged

The backups of one series share their segments. A series is named after the cluster's id and its
last restore, so a restored copy of a cluster changes no backup of the original (B4).
"""

from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from dataclasses import dataclass, fields
from hashlib import sha256
from itertools import batched, count
from typing import Final

from ledger.backup.manifest import (
    DAMAGE_SUFFIX,
    Manifest,
    ManifestDecoder,
    Segment,
    Summary,
    decode_summary,
    encode_manifest,
    encode_summary,
)
from ledger.offload.layout import ObjectDamaged
from ledger.offload.transfer import LedgerObject, Pace, unpaced, within
from magnetar.admin.backup_values import BackupList, StoredBackup
from magnetar.concurrency.together import for_each
from magnetar.errors import InvalidFrame, NotSupported
from magnetar.ids import LedgerId
from magnetar.runtime.clock import yield_to_loop
from serverlib.runtime.object_store import (
    ObjectInfo,
    ObjectNotFound,
    ObjectStore,
    ObjectStoreError,
    StoreThrottled,
    put_bytes,
)

FOLDER: Final = "backups"
MAX_SUMMARY_BYTES: Final = 64 << 10
READ_BYTES: Final = 4 << 20
DECODED_BYTES: Final = 32 << 10
AT_ONCE: Final = 16
KEYS_PER_TURN: Final = 500
"""After so many keys, other tasks of the event loop get to run."""


@dataclass(frozen=True, slots=True)
class Listing:
    """The complete backups, oldest first, and why each of the other summaries cannot be read."""

    backups: tuple[Summary, ...]
    unreadable: tuple[str, ...]

    def described(self, location: str) -> BackupList:
        """Convert the listing to the SDK's type."""
        names = [one.name for one in fields(StoredBackup)]
        rows = (StoredBackup(*(getattr(one, name) for name in names)) for one in self.backups)
        return BackupList(location, tuple(rows), self.unreadable)


class BackupRepository:
    """Reads and writes backups. Every method can raise ObjectStoreError."""

    def __init__(self, objects: ObjectStore, timeout_s: float) -> None:
        self.objects = objects
        self._timeout_s = timeout_s

    async def list(self, series: str = "") -> Listing:
        """List the backups of one series, or of all.

        A failed read fails the listing of a series, because its numbers and deletions depend on
        each summary. The listing of all goes on, so that the other backups can be restored.
        """
        keys = await self._summary_keys(series)
        backups, unreadable = [], []
        failures: dict[str, ObjectStoreError] = {}

        async def read(key: str) -> None:
            try:
                backups.append(decode_summary(await self._get(key, 0, MAX_SUMMARY_BYTES)))
            except ObjectNotFound:
                pass  # deleted meanwhile
            except (InvalidFrame, NotSupported) as error:
                unreadable.append(f"{key}: {error}")
            except ObjectStoreError as error:
                failures[key] = error
                if isinstance(error, StoreThrottled) or len(failures) >= AT_ONCE:
                    raise

        await for_each(read, keys, AT_ONCE)
        for key, failure in failures.items():
            if not backups:
                raise failure
            if series:
                raise ObjectStoreError(
                    f"{failure}; if only {key} stays unreadable, delete it to give up its backup"
                ) from failure
            unreadable.append(f"{key}: {failure}")
        backups.sort(key=lambda one: (one.number if series else one.moment_ms, one.backup_id))
        return Listing(tuple(backups), tuple(sorted(unreadable)))

    async def read_manifest(self, summary: Summary) -> Manifest:
        """Read and check a backup's manifest. Also raises InvalidFrame."""
        key = _key(summary.series, "manifests", summary.backup_id)
        data = await self._read_checked(key, summary.manifest_bytes, summary.manifest_sha256)
        decoder = ManifestDecoder()
        for start in range(0, len(data), DECODED_BYTES):
            decoder.add(data[start : start + DECODED_BYTES])
            await yield_to_loop()
        return decoder.finish()

    async def write_manifest(
        self, series: str, backup_id: str, manifest: Manifest
    ) -> tuple[int, str]:
        """Store a manifest, read it back, and return its size and checksum."""
        parts = []
        for part in encode_manifest(manifest):
            parts.append(part)
            await yield_to_loop()
        return await self._write_checked(_key(series, "manifests", backup_id), b"".join(parts))

    async def write_summary(self, summary: Summary) -> None:
        """Store the summary, which completes the backup (B3)."""
        key = _key(summary.series, "summaries", summary.backup_id)
        await self._write_checked(key, encode_summary(summary))

    def segment(self, series: str, ledger_id: LedgerId, name: str) -> LedgerObject:
        """Return the object of a segment."""
        key = _key(series, "ledgers", f"{ledger_id}/{name}")
        return LedgerObject(self.objects, key, self._timeout_s)

    async def segments(self, series: str) -> dict[LedgerId, set[Segment]]:
        """Return the segments that the store has, including those of failed backups."""
        found: defaultdict[LedgerId, set[Segment]] = defaultdict(set)
        async for one in self._list(folder := _key(series, "ledgers", "").rstrip("/")):
            number, _, name = one.key.removeprefix(f"{folder}/").partition("/")
            if number.isdecimal() and name:
                found[LedgerId(int(number))].add(Segment(name, one.size_bytes))
        return dict(found)

    async def verify_segment(
        self, series: str, ledger_id: LedgerId, segment: Segment, pace: Pace = unpaced
    ) -> None:
        """Check every byte of a segment. Raises ObjectDamaged or ObjectNotFound."""
        index = await self.segment(series, ledger_id, segment.name).verify(segment.size_bytes, pace)
        if not index.matches(ledger_id, segment.entries):
            raise ObjectDamaged(f"segment {segment.name} of ledger {ledger_id} has other entries")

    async def mark_damaged(self, series: str, ledger_id: LedgerId, segment: Segment) -> None:
        """Keep later backups from reusing a segment unchecked (B6)."""
        key = self.segment(series, ledger_id, segment.damage_mark.name).key
        async with within(self._timeout_s, self.objects):
            await put_bytes(self.objects, key, b"")

    async def has_series(self, series: str) -> bool:
        """Return whether the store has a manifest of the series, even without its summary."""
        return bool([found async for found in self._list(f"{FOLDER}/{series}/manifests")])

    async def confirm_reads(self, summary: Summary) -> None:
        """Read a byte of a backup, to tell an outage from the failure of one object."""
        await self._get(_key(summary.series, "summaries", summary.backup_id), 0, 1)

    async def delete_except(
        self,
        series: str,
        kept: Collection[Summary],
        listed: Collection[Summary],
        confirm_lock: Callable[[], Awaitable[None]],
    ) -> int:
        """Delete a series' other backups, and whatever these do not need. Return how many went.

        The summaries go first, so that no backup is listed without its objects (B3).
        `kept` was chosen from `listed`. `confirm_lock` must fail if another backup may have begun.
        """
        needed: set[str] = set()
        for summary in kept:
            needed |= {_key(series, kind, summary.backup_id) for kind in ("summaries", "manifests")}
            for number, ledger in enumerate((await self._read_kept(summary)).ledgers, 1):
                if number % KEYS_PER_TURN == 0:
                    await yield_to_loop()
                needed |= {
                    self.segment(series, ledger.ledger_id, s.name).key for s in ledger.segments
                }
        others = [
            one.key
            async for one in self._list(f"{FOLDER}/{series}")
            if one.key.removesuffix(DAMAGE_SUFFIX) not in needed
        ]
        summaries = [key for key in others if _is_summary(key)]
        for key in sorted({*summaries} - {_key(series, "summaries", x.backup_id) for x in listed}):
            raise ObjectStoreError(f"{self.objects.location} has {key} only at times")
        for keys in (summaries, [key for key in others if not _is_summary(key)]):
            for some in batched(keys, AT_ONCE, strict=False):
                await confirm_lock()
                await for_each(self.delete, some, AT_ONCE)
        return len(summaries)

    async def delete(self, key: str) -> None:
        """Delete an object that no backup needs."""
        async with within(self._timeout_s, self.objects):
            await self.objects.delete(key)

    async def _summary_keys(self, series: str) -> Collection[str]:
        """List each series by itself, because other programs' keys can make a listing fail."""
        keys: set[str] = set()

        async def add(name: str) -> None:
            listing = self._list(f"{FOLDER}/{name}/summaries")
            keys.update([one.key async for one in listing if _is_summary(one.key)])

        if series:
            await add(series)
        else:
            async with within(self._timeout_s, self.objects):
                names = await self.objects.folders(FOLDER)
            await for_each(add, names, AT_ONCE)
        return sorted(keys)

    async def _read_kept(self, summary: Summary) -> Manifest:
        try:
            return await self.read_manifest(summary)
        except (ObjectDamaged, ObjectNotFound) as error:
            key = _key(summary.series, "summaries", summary.backup_id)
            raise ObjectDamaged(
                f"backup {summary.backup_id} is damaged: {error}; delete {key} to give it up"
            ) from error

    async def _write_checked(self, key: str, content: bytes) -> tuple[int, str]:
        async with within(self._timeout_s * (1 + len(content) // READ_BYTES), self.objects):
            await put_bytes(self.objects, key, content)
        checksum = sha256(content).hexdigest()
        await self._read_checked(key, len(content), checksum)
        return len(content), checksum

    async def _read_checked(self, key: str, size_bytes: int, checksum: str) -> bytes:
        starts = range(0, size_bytes, READ_BYTES)
        data = b"".join(
            [await self._get(key, at, min(READ_BYTES, size_bytes - at)) for at in starts]
        )
        if sha256(data).hexdigest() != checksum:
            raise ObjectDamaged(f"{self.objects.location} returned wrong bytes for {key}")
        return data

    async def _get(self, key: str, offset: int, length: int) -> bytes:
        async with within(self._timeout_s, self.objects):
            return await self.objects.get(key, offset, length)

    async def _list(self, folder: str) -> AsyncIterator[ObjectInfo]:
        listing = self.objects.list(folder)
        for number in count(1):
            if number % KEYS_PER_TURN == 0:
                await yield_to_loop()
            async with within(self._timeout_s, self.objects):
                found = await anext(listing, None)
            if found is None:
                return
            yield found


def _key(series: str, kind: str, name: str) -> str:
    return f"{FOLDER}/{series}/{kind}/{name}"


def _is_summary(key: str) -> bool:
    """An unfinished put leaves a key with a suffix, and no id has a dot."""
    parts = key.split("/")
    return len(parts) == 4 and parts[2] == "summaries" and "." not in parts[3]
