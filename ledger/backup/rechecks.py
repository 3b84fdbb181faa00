"""Decides which stored segments a backup reuses without reading them again (B6)."""

import logging
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final

from ledger.backup.manifest import Segment, Summary
from ledger.backup.repository import KEYS_PER_TURN, BackupRepository
from ledger.offload.layout import ObjectDamaged
from ledger.offload.transfer import Pace
from magnetar.concurrency.together import for_each
from magnetar.errors import InvalidFrame
from magnetar.ids import LedgerId
from magnetar.runtime.clock import yield_to_loop
from serverlib.runtime.object_store import ObjectNotFound, ObjectStoreError, StoreThrottled

READ_ATTEMPTS: Final = 3

_log = logging.getLogger(__name__)


class Rechecks:
    """What one backup knows about the segments of its series. Calls raise ObjectStoreError."""

    def __init__(self, repository: BackupRepository, series: str, pace: Pace) -> None:
        self._repository = repository
        self._series = series
        self._pace = pace
        self._results: dict[tuple[LedgerId, Segment], bool] = {}
        self._has_damage = False
        self._failures: Counter[Summary | tuple[LedgerId, Segment]] = Counter()
        self._trusted: set[tuple[LedgerId, Segment]] = set()
        self._previous: set[tuple[LedgerId, Segment]] = set()
        self._stored: dict[LedgerId, set[Segment]] = {}

    async def prepare(
        self, earlier: Sequence[Summary], *, keep: int, period: int, at_once: int
    ) -> None:
        """List the segments, and decide which to trust. Without this call, none is reused."""
        self._stored = await self._repository.segments(self._series)
        if not earlier:
            return
        self._previous = await self._segments_of(earlier[-1]) or set()
        if keep and not await self._is_deletion_safe(earlier, keep, at_once):
            return
        for number, (ledger_id, segment) in enumerate(self._previous, 1):
            is_due = period > 0 and (ledger_id + earlier[-1].number) % period == 0
            if not is_due and segment.damage_mark not in self._stored.get(ledger_id, ()):
                self._trusted.add((ledger_id, segment))
            if number % KEYS_PER_TURN == 0:
                await yield_to_loop()

    def candidates(self, ledger_id: LedgerId) -> list[Segment]:
        """Return the ledger's stored segments by their first entry, and then by preference."""

        def order(segment: Segment) -> tuple[int, bool, int, str]:
            # If the previous backup is a full one, its segments replace those of earlier backups.
            is_older = (ledger_id, segment) not in self._previous
            return segment.first_entry, is_older, -len(segment.entries), segment.name

        return sorted(self._stored.get(ledger_id, ()), key=order)

    async def is_reusable(self, ledger_id: LedgerId, segment: Segment) -> bool:
        """Return whether the segment is trusted, or else whether its bytes are right."""
        return (ledger_id, segment) in self._trusted or await self._is_whole(ledger_id, segment)

    async def _is_deletion_safe(self, earlier: Sequence[Summary], keep: int, at_once: int) -> bool:
        """Return whether the oldest backup that stays is intact if any that is deleted is.

        Damage to a segment that they all share spares none of them, so only the others are read.
        If only the new backup stays, the previous one stands for it, since it builds on that.
        """
        staying = max(keep - 1, 1)
        if not (deleted := earlier[:-staying]):
            return True
        oldest = earlier[-staying]
        if oldest.lost_ledgers or (needed := await self._segments_of(oldest)) is None:
            return False
        shared = needed
        for summary in deleted:
            shared = shared & (await self._segments_of(summary) or set())

        async def check(item: tuple[LedgerId, Segment]) -> None:
            if not self._has_damage:
                await self._is_whole(*item)

        await for_each(check, sorted(needed - shared), at_once)
        return not self._has_damage

    async def _segments_of(self, summary: Summary) -> set[tuple[LedgerId, Segment]] | None:
        try:
            async with self._reading(summary):
                manifest = await self._repository.read_manifest(summary)
        except (InvalidFrame, ObjectDamaged, ObjectNotFound) as error:
            _log.warning("backup %s has a damaged manifest: %s", summary.backup_id, error)
            return None
        return {
            (ledger.ledger_id, segment)
            for ledger in manifest.ledgers
            for segment in ledger.segments
        }

    async def _is_whole(self, ledger_id: LedgerId, segment: Segment) -> bool:
        if (ledger_id, segment) not in self._results:
            try:
                async with self._reading((ledger_id, segment)):
                    await self._repository.verify_segment(
                        self._series, ledger_id, segment, self._pace
                    )
            except (ObjectDamaged, ObjectNotFound) as error:
                _log.warning("an earlier backup has a damaged object: %s", error)
                self._results[ledger_id, segment] = False
                self._has_damage = True
            else:
                self._results[ledger_id, segment] = True
        return self._results[ledger_id, segment]

    @asynccontextmanager
    async def _reading(self, item: Summary | tuple[LedgerId, Segment]) -> AsyncIterator[None]:
        """An object that a working store cannot return, as from a bad sector, counts as damaged."""
        try:
            yield
        except ObjectDamaged, ObjectNotFound, StoreThrottled:
            raise
        except ObjectStoreError as error:
            await self._repository.has_series(self._series)  # it fails during an outage
            self._failures[item] += 1
            if self._failures[item] < READ_ATTEMPTS:
                raise
            raise ObjectDamaged(str(error)) from error
