"""The cluster's part of an object store.

    CLUSTER_ID/marker-GENERATION-RANDOM            identifies the store (O4)
    CLUSTER_ID/ledgers/LEDGER/GENERATION-RANDOM    one upload of a ledger

Each upload has a new key, so a late upload of a former owner replaces nothing. The generation
changes when the metadata is restored, because the restored cluster may be a copy of one that still
runs (O6).
"""

import asyncio
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from random import Random
from typing import Final, NamedTuple

from cachetools import FIFOCache

from ledger.offload.cache import ReadCache
from ledger.offload.failures import FailedReads, WrongStore
from ledger.offload.limits import OffloadLimits
from ledger.offload.transfer import LedgerObject, within
from magnetar.errors import AlreadyExists
from magnetar.ids import LedgerId
from magnetar.runtime.clock import Clock
from metadata.cluster import read_cluster
from metadata.offloads import ObjectStoreRecord, ObjectStoreRepository
from metadata.restorations import Restorations
from metadata.store import MetadataStore
from metadata.topics import NO_LEDGER_ID
from serverlib.runtime.object_store import (
    ObjectInfo,
    ObjectNotFound,
    ObjectStore,
    ObjectStoreError,
    put_bytes,
)
from serverlib.throttle import Throttle

MAX_MISSING: Final = 10_000
"""The number of missing objects that are remembered. Others are reported as unavailable."""
PROBES: Final = 4
"""How often a missing object is requested again before it counts as lost."""
_LEDGERS: Final = "ledgers"
_MARKER: Final = "marker-"
_FINISHED: Final = re.compile(r"[0-9a-f]+-[0-9a-f]+")
_MARKER_CONTENT: Final = b"This object identifies the store of a Magnetar cluster. Keep it.\n"


class Upload(NamedTuple):
    """An object in the folder of a ledger. It may be unfinished."""

    ledger_id: LedgerId
    name: str
    key: str
    size_bytes: int

    @property
    def generation(self) -> str:
        return self.name.partition("-")[0]

    @property
    def is_finished(self) -> bool:
        """Whether this is a whole object, and not what an interrupted put has left."""
        return _FINISHED.fullmatch(self.name) is not None


@dataclass(slots=True)
class OffloadCounters:
    """What a broker has done with its object store since it started."""

    uploaded_ledgers: int = 0
    uploaded_bytes: int = 0
    upload_errors: int = 0
    read_bytes: int = 0
    read_errors: int = 0
    deleted_objects: int = 0
    delete_errors: int = 0


class OffloadStore:
    """Names and finds the objects of ledgers. Methods raise ObjectStoreError or MetadataError."""

    def __init__(
        self,
        objects: ObjectStore,
        metadata: MetadataStore,
        clock: Clock,
        random: Random,
        limits: OffloadLimits,
    ) -> None:
        self.objects = objects
        self.limits = limits
        self.cache = ReadCache(limits.cache_bytes)
        self.counters = OffloadCounters()
        self.failed_reads = FailedReads(clock)
        self.throttle = Throttle(clock, limits.rate_bytes)
        self.uploads = asyncio.Semaphore(limits.uploads)
        """Held while a ledger is uploaded or verified."""
        self._metadata = metadata
        self._clock = clock
        self._random = random
        self._repository = ObjectStoreRepository(metadata)
        self._folder = ""
        self._missing_since_s = FIFOCache[str, float](MAX_MISSING)

    async def object(self, ledger_id: LedgerId, name: str) -> LedgerObject:
        """Return the object that a topic's record names."""
        key = f"{await self._ledgers_folder()}/{ledger_id}/{name}"
        return LedgerObject(self.objects, key, self.limits.timeout_s)

    def object_of(self, upload: Upload) -> LedgerObject:
        """Return an object that was listed."""
        return LedgerObject(self.objects, upload.key, self.limits.timeout_s)

    async def new_name(self) -> str:
        """Return the name for a new upload. The cluster's first upload creates the marker."""
        await self.ensure_marker()
        return await self._random_name()

    async def ensure_marker(self) -> None:
        """Create the cluster's marker if it has none, and raise an error if the store lacks it."""
        if await self._repository.read() is None:
            await self._create_marker()
        await self.check_marker()

    async def _random_name(self) -> str:
        return f"{await self.generation()}-{self._random.getrandbits(64):016x}"

    async def generation(self) -> str:
        """Return the generation of new objects."""
        return f"{(await Restorations(self._metadata).read()).end:x}"

    async def check_marker(self) -> bool:
        """Return whether the cluster has a marker yet, and raise an error if the store lacks it."""
        if (record := await self._repository.read()) is None:
            return False
        key = f"{record.folder}/{record.marker}"
        try:
            async with within(self.limits.timeout_s, self.objects):
                await self.objects.get(key, 0, len(_MARKER_CONTENT))
        except ObjectNotFound:
            raise WrongStore(
                f"{self.objects.location} has no object {key}, so it is not the store that this"
                " cluster offloads to; give all brokers the same bucket or shared folder. To change"
                f" the store, copy {record.folder}/ to the new one"
            ) from None
        return True

    async def list(self, ledger_id: LedgerId | None = None) -> AsyncIterator[Upload]:
        """Yield the uploads of one ledger, or of all.

        All uploads include the markers that were never recorded, with `NO_LEDGER_ID`.
        """
        folder = await self._ledgers_folder()
        record = await self._repository.read() if ledger_id is None else None
        async for found in self._list(
            self._folder if ledger_id is None else f"{folder}/{ledger_id}"
        ):
            if upload := _upload_in(folder, found):
                yield upload
            name = found.key.removeprefix(f"{self._folder}/")
            if record is not None and name.startswith(_MARKER) and name != record.marker:
                yield Upload(NO_LEDGER_ID, name.removeprefix(_MARKER), found.key, found.size_bytes)

    async def list_of_cluster(self, cluster_id: str) -> AsyncIterator[Upload]:
        """Yield the uploads of another cluster that uses this store."""
        folder = f"{cluster_id}/{_LEDGERS}"
        async for found in self._list(folder):
            if upload := _upload_in(folder, found):
                yield upload

    async def _list(self, folder: str) -> AsyncIterator[ObjectInfo]:
        listing = self.objects.list(folder)
        while True:
            async with within(self.limits.timeout_s, self.objects):
                found = await anext(listing, None)
            if found is None:
                return
            yield found

    async def is_lost(self, key: str) -> bool:
        """Return whether an object that was just not found is certainly lost (O4).

        A store that is starting can have the marker before its other objects.
        """
        if not await self.check_marker():
            return False
        now_s = self._clock.monotonic_s()
        since_s = self._missing_since_s.setdefault(key, now_s)
        return now_s - since_s >= self.limits.missing_object_s

    def found(self, key: str) -> None:
        """Note that an object was read."""
        self._missing_since_s.pop(key, None)

    async def run_probes(self) -> None:
        """Call `probe_missing` periodically, until cancelled."""
        while True:
            await self._clock.sleep(max(self.limits.missing_object_s / PROBES, 1.0))
            await self.probe_missing()

    async def probe_missing(self) -> None:
        """Request the missing objects again, so that two brief absences add up to no loss (O4)."""
        lost_s = self._clock.monotonic_s() - self.limits.missing_object_s
        for key in [key for key, since_s in self._missing_since_s.items() if since_s > lost_s]:
            try:
                async with within(self.limits.timeout_s, self.objects):
                    await self.objects.get(key, 0, 1)
            except ObjectNotFound:
                continue
            except ObjectStoreError:
                pass  # the store may be restarting, so the time begins again
            self.found(key)

    async def _ledgers_folder(self) -> str:
        if not self._folder:
            record = await self._repository.read()
            self._folder = record.folder if record else (await self._new_record()).folder
        return f"{self._folder}/{_LEDGERS}"

    async def _new_record(self) -> ObjectStoreRecord:
        folder = (await read_cluster(self._metadata)).cluster_id
        return ObjectStoreRecord(folder, _MARKER + await self._random_name())

    async def _create_marker(self) -> None:
        """The name is random, so of two brokers with different stores only one has the marker."""
        record = await self._new_record()
        key = f"{record.folder}/{record.marker}"
        async with within(self.limits.timeout_s, self.objects):
            await put_bytes(self.objects, key, _MARKER_CONTENT)
        try:
            await self._repository.create(record)
        except AlreadyExists:
            if await self._repository.read() not in (None, record):
                async with within(self.limits.timeout_s, self.objects):
                    await self.objects.delete(key)


def _upload_in(folder: str, found: ObjectInfo) -> Upload | None:
    number, _, name = found.key.removeprefix(f"{folder}/").partition("/")
    if number.isdecimal() and name:
        return Upload(LedgerId(int(number)), name, found.key, found.size_bytes)
    return None
