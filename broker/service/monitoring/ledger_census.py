"""Counts the ledgers that lack copies, and the ledgers on each bookie, from their records.

Reading all records is slow in a large cluster. Ledgers are therefore grouped by the bookies that
they use, and the groups are kept. They can be judged at once when a bookie goes down.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ledger.distribution import write_sets
from ledger.repair.plan import lacks_copies
from ledger.repair.racks import Layout
from ledger.repair.roster import Roster
from magnetar.errors import MagnetarError
from metadata.batching import BATCH_SIZE
from metadata.ledgers import LedgerMetadata, LedgerRepository
from serverlib.background_work import BackgroundWork, Job

PAUSE_FACTOR: Final = 10
"""A census is reused for this many times as long as it took."""
MAX_PAUSE_S: Final = 60.0
"""A long census has mostly waited for its share of the CPU time, which paces it already."""


@dataclass(slots=True)
class LedgerCounts:
    total: int = 0
    unreadable: int = 0
    """The ledgers with entries on no running bookie."""
    short: int = 0
    """The other ledgers with too few copies."""
    misplaced: int = 0
    """The remaining ledgers with a copy that should move to another rack."""
    by_bookie: Counter[str] = field(default_factory=Counter)
    without_spare: int = 0
    """The part of `short` for whose missing copies there is no other writable bookie."""


class LedgerGroups:
    def __init__(self) -> None:
        self._examples: dict[object, LedgerMetadata] = {}
        self._sizes: Counter[object] = Counter()

    async def read(self, records: LedgerRepository, job: Job | None = None) -> LedgerGroups:
        """Add all ledgers of the cluster. Raises MetadataError."""
        count = 0
        async for ledger in records.read_all():
            count += 1
            if job is not None and count % BATCH_SIZE == 0:
                await job.step(BATCH_SIZE)
            fragments = frozenset((one.ensemble, one.under_replicated) for one in ledger.fragments)
            key = fragments, Layout.of(ledger), ledger.wanted_write_quorum
            self._examples.setdefault(key, ledger)
            self._sizes[key] += 1
        return self

    def counts(self, roster: Roster) -> LedgerCounts:
        found = LedgerCounts(self._sizes.total())
        has_racks = any(bookie.rack for bookie in roster.running.values())
        for key, ledger in self._examples.items():
            size = self._sizes[key]
            found.by_bookie.update(dict.fromkeys(ledger.bookies, size))
            if is_unreadable(ledger, roster):
                found.unreadable += size
            elif lacks_copies(ledger, roster):
                found.short += size
                found.without_spare += size * _lacks_spare(ledger, roster)
            elif has_racks and Layout.of(ledger).is_misplaced(roster):
                found.misplaced += size
        return found


def _lacks_spare(ledger: LedgerMetadata, roster: Roster) -> bool:
    is_narrow = ledger.write_quorum < ledger.wanted_write_quorum
    return any(
        (is_narrow or not roster.running.keys() >= {*fragment.ensemble})
        and {*roster.writable} <= {*fragment.ensemble}
        for fragment in ledger.fragments
    )


def is_unreadable(ledger: LedgerMetadata, roster: Roster) -> bool:
    """Return whether some entry of the ledger has no copy on any running bookie."""
    return not all(
        any(fragment.ensemble[slot] in roster.running for slot in slots)
        for fragment in ledger.fragments
        for slots in write_sets(ledger.ensemble_size, ledger.write_quorum)
    )


class LedgerCensus:
    """Takes a census in the background, and only when someone asks for one."""

    def __init__(self, records: LedgerRepository, background: BackgroundWork) -> None:
        self._records = records
        self._background = background
        self._clock = background.clock
        self._groups: LedgerGroups | None = None
        self._fresh_until_s = self._took_s = 0.0
        self._wanted = asyncio.Event()
        self._done = asyncio.Event()

    async def counts(self, roster: Roster, wait_s: float) -> LedgerCounts | None:
        """Return the latest counts after at most `wait_s`, or None if there are none yet."""
        if self._clock.monotonic_s() >= self._fresh_until_s:
            self._wanted.set()
            self._done.clear()
            is_too_slow = self._groups is not None and self._took_s > wait_s
            with suppress(TimeoutError):
                async with asyncio.timeout(0 if is_too_slow else wait_s):
                    await self._done.wait()
        return None if self._groups is None else self._groups.counts(roster)

    async def run(self) -> None:
        """Serve the requests for a census until cancelled."""
        while True:
            await self._wanted.wait()
            begun_s = self._clock.monotonic_s()
            with suppress(MagnetarError):
                self._groups = await LedgerGroups().read(self._records, self._background.begin())
            now_s = self._clock.monotonic_s()
            self._took_s = now_s - begun_s
            self._fresh_until_s = now_s + min(self._took_s * PAUSE_FACTOR, MAX_PAUSE_S)
            self._wanted.clear()
            self._done.set()
