"""Deletes the data of ledgers that no longer exist (R19), then compacts.

A ledger's data is deleted only after two reads, `absent_for_s` apart, found that its metadata does
not exist: a replica of the metadata may lag behind without noticing, but not for that long. An
error, a lost connection or an empty list proves nothing; lists only select the ledgers to ask
about. Tombstones are kept for a while, so that a late add does not bring back a deleted ledger.

A round is cheap enough to run every few seconds. One list covers up to 4096 ledgers. If the
bookie's ledgers are in more lists than a round reads, it reads those of the newest ledgers every
time, because most deleted ledgers are new, and the others in turn.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

from bookie.compaction import CompactionResult, Compactor
from bookie.storage import BookieStorage
from magnetar.errors import MetadataError, StorageError
from magnetar.ids import LedgerId
from magnetar.runtime.clock import Clock, yield_to_loop

TOMBSTONE_AGE_MS: Final = 24 * 3600 * 1000
FOLDER_BITS: Final = 12
"""One list of the metadata covers the ledgers whose ids differ only in this many low bits."""
NEWEST_LISTS: Final = 256
OTHER_LISTS: Final = 256
"""Lists read in a round: those of the newest ledgers, and others in turn."""
ROUNDS_PER_FULL_SCAN: Final = 240
"""The whole index is read once in this many rounds, for ledgers that have only a state here and for
old tombstones."""
DELETE_BATCH_SIZE: Final = 32
ABSENT_FOR_S: Final = 12.0
"""A ZooKeeper leader that has lost its quorum steps down within `syncLimit` ticks and one more. Its
followers can give outdated answers for that long, with the usual 5 ticks of 2 s."""

LedgerExists = Callable[[LedgerId], Awaitable[bool]]
"""Whether the metadata contains the ledger. Raises MetadataError when that is not certain."""

ListedBeside = Callable[[LedgerId], Awaitable[frozenset[LedgerId]]]
"""The existing ledgers in the same list as this one. Raises MetadataError."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class GarbageResult:
    """The result of one round; `complete` is False when the metadata did not answer."""

    deleted_ledgers: int = 0
    complete: bool = True
    compaction: CompactionResult = field(default_factory=CompactionResult)


class GarbageCollector:
    """Runs one round at a time, at intervals or on command."""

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
        """Ledgers on this disk that did not exist when last checked."""
        self._lock = asyncio.Lock()
        self._others_from = 0
        self.rounds = 0
        self.last = GarbageResult()

    async def run(self) -> None:
        """Collect garbage until cancelled."""
        while True:
            await self._clock.sleep(self._interval_s)
            try:
                await self.collect(full_scan=self.rounds % ROUNDS_PER_FULL_SCAN == 0)
            except StorageError as error:
                _log.warning("garbage collection: %s", error)
            except Exception:
                # The next round must run: a bookie that never frees space becomes read-only.
                _log.exception("garbage collection failed")

    async def collect(self, *, full_scan: bool = True) -> GarbageResult:
        """Run one round, over all ledgers if `full_scan`. Raises StorageError when the disk or the
        index failed."""
        async with self._lock:
            ledgers = await self._storage.ledger_ids() if full_scan else self._stored()
            deleted, complete = await self._delete_absent(self._by_list(ledgers, full_scan))
            if full_scan:
                now_ms = self._clock.wall_ms()
                await self._storage.states.prune_tombstones(now_ms - TOMBSTONE_AGE_MS)
            compaction = await self._compactor.compact()
            self.rounds += 1
            self.last = GarbageResult(deleted, complete, compaction)
            return self.last

    def _stored(self) -> list[LedgerId]:
        """Ledgers with entries in the index. Those with entries only in memory are too new to be
        garbage."""
        return sorted(self._storage.files.usage.ledgers())

    def _by_list(self, ledgers: list[LedgerId], full_scan: bool) -> list[list[LedgerId]]:
        """The ledgers on this disk, grouped by the lists that this round reads."""
        lists: dict[int, list[LedgerId]] = {}
        for ledger_id in ledgers:
            lists.setdefault(ledger_id >> FOLDER_BITS, []).append(ledger_id)
        found = list(lists.values())
        if full_scan or len(found) <= NEWEST_LISTS + OTHER_LISTS:
            return found
        newest, others = found[-NEWEST_LISTS:], found[:-NEWEST_LISTS]
        start = self._others_from % len(others)
        self._others_from = start + OTHER_LISTS
        return [*newest, *(others[start:] + others[:start])[:OTHER_LISTS]]

    async def _delete_absent(self, lists: list[list[LedgerId]]) -> tuple[int, bool]:
        deleted = 0
        try:
            for ledgers in lists:
                await yield_to_loop()  # metadata in the same process answers without yielding
                listed = await self._listed_beside(ledgers[0])
                for ledger_id in self._absent_since_s.keys() & listed:
                    del self._absent_since_s[ledger_id]  # an outdated answer
                suspects = [ledger_id for ledger_id in ledgers if ledger_id not in listed]
                for start in range(0, len(suspects), DELETE_BATCH_SIZE):
                    some = suspects[start : start + DELETE_BATCH_SIZE]
                    absent = await self._absent(some)
                    done = await asyncio.gather(*map(self._storage.states.delete_ledger, absent))
                    deleted += sum(done)
                    for ledger_id in absent:
                        del self._absent_since_s[ledger_id]
                        _log.info(
                            "deleted ledger %d, which does not exist in the metadata", ledger_id
                        )
        except MetadataError as error:
            _log.info(
                "garbage collection waits because the metadata service does not answer: %s", error
            )
            return deleted, False
        return deleted, True

    async def _absent(self, suspects: list[LedgerId]) -> list[LedgerId]:
        """Those that certainly do not exist: absent now, and already absent long enough ago."""
        absent = []
        for ledger_id in suspects:
            since_s = self._absent_since_s.pop(ledger_id, None)
            requested_s = self._clock.monotonic_s()
            if await self._exists(ledger_id):
                continue
            if since_s is None:
                since_s = self._clock.monotonic_s()
            if requested_s - since_s >= self._absent_for_s:
                absent.append(ledger_id)
            self._absent_since_s[ledger_id] = since_s
        return absent
