"""Deletes the data of ledgers that no longer exist (R19), then compacts the log files.

The metadata store keeps ledgers in folders of up to 4096. Garbage collection lists these folders to
find stored ledgers that seem to have no metadata. It then reads each such ledger's metadata twice,
`absent_for_s` apart, and deletes the data only if both reads find nothing. One read is not enough,
because a replica of the store can be stale for that long. An error never counts as proof of
deletion.

A deleted ledger leaves a tombstone for a while, so that a late add cannot bring it back.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from itertools import batched, compress
from typing import Final

from bookie.compaction import Compactor
from bookie.mover import CompactionResult
from bookie.storage import BookieStorage
from magnetar.concurrency.together import all_done
from magnetar.errors import MetadataError, StorageError
from magnetar.ids import LedgerId
from magnetar.runtime.clock import Clock
from serverlib.background_work import Job
from serverlib.in_turns import in_turns

TOMBSTONE_AGE_MS: Final = 24 * 3600 * 1000
FOLDER_BITS: Final = 12
"""Ledgers share a folder in the metadata store if their ids differ only in this many low bits."""
NEWEST_LISTS: Final = 256
OTHER_LISTS: Final = 256
"""The maximum number of older metadata folders that one round of garbage collection lists.

A round lists folders of ledger metadata to find out which ledgers were deleted. It always lists the
newest `NEWEST_LISTS` folders, because most deleted ledgers are new. The older folders take turns,
which keeps each round cheap.
"""
ROUNDS_PER_FULL_SCAN: Final = 240
"""The number of garbage collection rounds between two scans of the whole index.

Only a full scan finds old tombstones, and ledgers that have a state record but no entries.
"""
DELETE_BATCH_SIZE: Final = 32
ABSENT_FOR_S: Final = 12.0
"""The longest time for which ZooKeeper may return stale data.

After a leader loses its quorum, its followers serve stale reads until the leader steps down. That
takes at most `syncLimit` + 1 ticks. Usually `syncLimit` is 5 and a tick is 2 s.
"""
_MIN_SLEEP_S: Final = 0.01

LedgerExists = Callable[[LedgerId], Awaitable[bool]]
"""Returns whether the ledger has metadata. Raises MetadataError if that is uncertain."""

ListedBeside = Callable[[LedgerId], Awaitable[frozenset[LedgerId]]]
"""Returns the ids of all ledgers in the same metadata folder as the given ledger.

Raises MetadataError.
"""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class GarbageResult:
    """The result of one round. `complete` is False if the metadata store was unavailable."""

    deleted_ledgers: int = 0
    complete: bool = True
    compaction: CompactionResult = field(default_factory=CompactionResult)


class GarbageCollector:
    """Deletes the data of deleted ledgers, periodically or on request, one round at a time."""

    def __init__(
        self,
        storage: BookieStorage,
        exists: LedgerExists,
        listed_beside: ListedBeside,
        compactor: Compactor,
        clock: Clock,
        *,
        interval_s: float = 15.0,
        absent_for_s: float = ABSENT_FOR_S,
    ) -> None:
        self._storage = storage
        self._exists = exists
        self._listed_beside = listed_beside
        self._compactor = compactor
        self._clock = clock
        self._interval_s = interval_s
        self._absent_for_s = absent_for_s
        self._absent_since_s: dict[LedgerId, float] = {}
        """The time at which each ledger on this disk was first found to have no metadata."""
        self._lock = asyncio.Lock()
        self._others_from = 0
        self._requests = 0
        """The number of callers who wait, also for the round in progress."""
        self.rounds = 0
        self.last = GarbageResult()

    async def run(self) -> None:
        """Collect garbage until cancelled."""
        while True:
            await self._clock.sleep(self._interval_s)
            try:
                await self._collect(full_scan=self.rounds % ROUNDS_PER_FULL_SCAN == 0)
            except StorageError as error:
                _log.warning("garbage collection: %s", error)
            except Exception:
                # The next round must run: a bookie that never frees space becomes read-only.
                _log.exception("garbage collection failed")

    async def collect(self, *, full_scan: bool = True) -> GarbageResult:
        """Run one round of garbage collection at once. If `full_scan` is true, check every ledger.

        Raises StorageError if the disk or the index fails.
        """
        self._requests += 1
        try:
            return await self._collect(full_scan=full_scan)
        finally:
            self._requests -= 1

    async def delete_all_absent(self) -> None:
        """Delete every ledger that the metadata lacks now, after the wait for the second read.

        Raises MetadataError or StorageError if one of them may be left.
        """
        self._requests += 1
        try:
            job = self._storage.background.begin(is_urgent=lambda: True)
            if waiting := await self._check(await self._storage.ledger_ids(job), job):
                due_s = max(waiting.values()) + self._absent_for_s
                while (left_s := due_s - self._clock.monotonic_s()) >= 0:
                    await self._clock.sleep(max(left_s, _MIN_SLEEP_S))
                waiting = await self._check([*waiting], job)
        finally:
            self._requests -= 1
        if waiting:
            raise StorageError(
                f"cannot record the deletion of ledger {min(waiting)}: the disk is full, or the"
                " metadata was unavailable meanwhile; check both"
            )

    async def _check(self, ledgers: list[LedgerId], job: Job) -> dict[LedgerId, float]:
        """Delete those that are proven absent. Return since when each other absent one is so."""
        async with self._lock:
            _, complete = await self._delete_absent(await self._by_list(ledgers, True), job)
            if not complete:
                raise MetadataError("a read of the metadata has failed, as the bookie's log says")
            since_s = self._absent_since_s
            return {one: since_s[one] for one in ledgers if one in since_s}

    async def _collect(self, *, full_scan: bool) -> GarbageResult:
        async with self._lock:
            job = self._storage.background.begin(
                is_urgent=lambda: self._requests > 0 or self._compactor.is_space_low()
            )
            if full_scan:
                ledgers = await self._storage.ledger_ids(job)
            else:
                await self._storage.indexer.write_waiting()
                ledgers = await self._storage.files.usage.ledgers(job)
            lists = await self._by_list(ledgers, full_scan)
            deleted, complete = await self._delete_absent(lists, job)
            if full_scan:
                now_ms = self._clock.wall_ms()
                await self._storage.states.prune_tombstones(now_ms - TOMBSTONE_AGE_MS)
            compaction = await self._compactor.compact()
            if deleted:
                self._storage.states.drop_deleted()
            self.rounds += 1
            self.last = GarbageResult(deleted, complete, compaction)
            return self.last

    async def _by_list(self, ledgers: list[LedgerId], full_scan: bool) -> list[list[LedgerId]]:
        """Group the ledgers by their metadata folder, and return the groups to check this round."""
        lists: dict[int, list[LedgerId]] = {}
        async for ledger_id in in_turns(ledgers):
            lists.setdefault(ledger_id >> FOLDER_BITS, []).append(ledger_id)
        found = list(lists.values())
        if full_scan or len(found) <= NEWEST_LISTS + OTHER_LISTS:
            return found
        newest, others = found[-NEWEST_LISTS:], found[:-NEWEST_LISTS]
        start = self._others_from % len(others)
        self._others_from = start + OTHER_LISTS
        return [*newest, *(others[start:] + others[:start])[:OTHER_LISTS]]

    async def _delete_absent(self, lists: list[list[LedgerId]], job: Job) -> tuple[int, bool]:
        deleted = 0
        try:
            for ledgers in lists:
                await job.step(len(ledgers))
                listed = await self._listed_beside(ledgers[0])
                for ledger_id in self._absent_since_s.keys() & listed:
                    del self._absent_since_s[ledger_id]  # the earlier read was stale
                suspects = [ledger_id for ledger_id in ledgers if ledger_id not in listed]
                for some in batched(suspects, DELETE_BATCH_SIZE, strict=False):
                    absent = await self._absent(some)
                    done = await asyncio.gather(*map(self._storage.states.delete_ledger, absent))
                    deleted += sum(done)
                    for ledger_id in compress(absent, done):
                        del self._absent_since_s[ledger_id]
                        _log.info(
                            "deleted ledger %d, which does not exist in the metadata", ledger_id
                        )
                    await job.step(len(some))
        except MetadataError as error:
            _log.info(
                "garbage collection is postponed because the metadata store is unavailable: %s",
                error,
            )
            return deleted, False
        return deleted, True

    async def _absent(self, suspects: Sequence[LedgerId]) -> list[LedgerId]:
        """Return the given ledgers whose metadata has been missing for at least `absent_for_s`."""
        absent = []

        async def check(ledger_id: LedgerId) -> None:
            since_s = self._absent_since_s.pop(ledger_id, None)
            requested_s = self._clock.monotonic_s()
            if await self._exists(ledger_id):
                return
            if since_s is None:
                since_s = self._clock.monotonic_s()
            if requested_s - since_s >= self._absent_for_s:
                absent.append(ledger_id)
            self._absent_since_s[ledger_id] = since_s

        await check(suspects[0])  # alone, because it may find and record a restore of the metadata
        await all_done(map(check, suspects[1:]))
        return absent
