"""Copies the ledgers of a cut to the store, except for the entries that the store already has."""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import Final

from ledger.backup.cut import Cut
from ledger.backup.manifest import BackedUpLedger, Segment
from ledger.backup.rechecks import Rechecks
from ledger.backup.repository import BackupRepository
from ledger.driver import LedgerStore
from ledger.offload.layout import ObjectBuilder, ObjectDamaged
from ledger.offload.reader import check_matches
from ledger.offload.store import OffloadStore
from ledger.offload.transfer import Pace, entries_of
from ledger.reader import LOST
from magnetar.errors import (
    EntryDamaged,
    EntryUnknown,
    LedgerNotFound,
    NotSupported,
)
from magnetar.ids import EntryId, LedgerId
from metadata.ledgers import LedgerState
from metadata.topics import LedgerInfo, TopicRecord
from serverlib.runtime.object_store import ObjectNotFound, ObjectStoreError

MAX_SEGMENTS: Final = 32
"""A ledger that grew between so many backups is copied whole again."""

_Entries = Callable[[EntryId], AsyncIterator[Sequence[bytes]]]


@dataclass(frozen=True, slots=True)
class Wanted:
    """A ledger that a backup needs. `info` is set for a ledger of the topic's log."""

    topic: str
    ledger_id: LedgerId
    info: LedgerInfo | None = None


def ledgers_of(record: TopicRecord) -> Iterator[Wanted]:
    """Yield the ledgers without which the topic cannot be restored."""
    if record.deleting:
        return
    yield from (Wanted(record.name, info.ledger_id, info) for info in record.ledgers)
    others = replace(record, ledgers=(), doomed_ledgers=()).every_ledger
    yield from (Wanted(record.name, ledger_id) for ledger_id in dict.fromkeys(others))


class Copier:
    """Copies ledgers into one series. After a MagnetarError, each call can be repeated."""

    def __init__(
        self,
        repository: BackupRepository,
        series: str,
        cut: Cut,
        ledgers: LedgerStore,
        offload: OffloadStore | None,
        random: Random,
        block_bytes: int,
        pace: Pace,
        rechecks: Rechecks,
    ) -> None:
        self._repository = repository
        self._series = series
        self._cut = cut
        self._ledgers = ledgers
        self._offload = offload
        self._random = random
        self._block_bytes = block_bytes
        self._pace = pace
        self._rechecks = rechecks
        self.uploaded_bytes = 0

    async def copy(self, wanted: Wanted) -> BackedUpLedger:
        """Make the store have the ledger up to the cut. Raises one of `LOST` if it is lost."""
        ledger, read = await self._open(wanted)
        segments = await self._reusable(ledger)
        first = EntryId(segments[-1].entries.stop if segments else 0)
        if first < ledger.entries:
            name = f"{first}-{ledger.entries}-{self._random.getrandbits(64):016x}"
            target = self._repository.segment(self._series, ledger.ledger_id, name)
            builder = ObjectBuilder(ledger.ledger_id, ledger.topic, first, self._block_bytes)
            size_bytes = wanted.info.size_bytes if wanted.info else 0
            entries = self._counted(read(first))
            try:
                index = await target.upload(builder, entries, self._pace, size_bytes)
            except ObjectDamaged:  # or each retry would leave another copy
                with suppress(ObjectStoreError):
                    await self._repository.delete(target.key)
                raise
            segments.append(Segment(name, index.object_bytes))
        return replace(ledger, segments=tuple(segments))

    async def _counted(
        self, entries: AsyncIterator[Sequence[bytes]]
    ) -> AsyncIterator[Sequence[bytes]]:
        async for bodies in entries:
            self.uploaded_bytes += sum(map(len, bodies))
            yield bodies

    async def _open(self, wanted: Wanted) -> tuple[BackedUpLedger, _Entries]:
        ledger_id, info = wanted.ledger_id, wanted.info
        if info is not None and info.entries >= 0:
            ledger = BackedUpLedger(ledger_id, wanted.topic, info.entries)
            return ledger, partial(self._read_closed, info)
        handle = await self._ledgers.preview(ledger_id)
        entries = self._cut.entries.get(ledger_id)
        if entries is None:
            assert handle.metadata.state is LedgerState.CLOSED, "the cut has closed it"
            entries = handle.last_entry + 1
        ledger = BackedUpLedger(ledger_id, wanted.topic, entries, handle.metadata.properties)
        return ledger, lambda first: entries_of(handle, first, entries)

    async def _read_closed(
        self, info: LedgerInfo, first: EntryId
    ) -> AsyncIterator[Sequence[bytes]]:
        if info.on_bookies:
            try:
                handle = await self._ledgers.open(info.ledger_id)
                async for bodies in entries_of(handle, first, info.entries):
                    first = EntryId(first + len(bodies))
                    yield bodies
                return
            except LOST:
                if info.offload is None:
                    raise
        async for bodies in self._read_offloaded(info, first):
            yield bodies

    async def _read_offloaded(self, info: LedgerInfo, first: EntryId) -> AsyncIterator[list[bytes]]:
        assert info.offload is not None
        if self._offload is None:
            raise NotSupported(
                f"ledger {info.ledger_id} was offloaded, but this broker has no --object-store"
            )
        source = await self._offload.object(info.ledger_id, info.offload.name)
        try:
            index = await source.read_index(info.offload.size_bytes)
            check_matches(index, info)
            for one in index.blocks[index.block_of(first) :]:
                block = await source.read_block(one)
                yield block.read(max(first, one.first_entry), one.entries, one.size_bytes)
        except ObjectDamaged as error:
            raise EntryDamaged(str(error)) from error
        except ObjectNotFound as error:
            if await self._offload.is_lost(source.key):
                raise LedgerNotFound(f"its object {source.key} is missing") from error
            raise EntryUnknown(str(error)) from error

    async def _reusable(self, ledger: BackedUpLedger) -> list[Segment]:
        """Return the stored segments that follow each other from entry 0, longest first."""
        found: list[Segment] = []
        for segment in self._rechecks.candidates(ledger.ledger_id):
            follows = segment.first_entry == (found[-1].entries.stop if found else 0)
            if (
                follows
                and 0 < segment.entries.stop <= ledger.entries
                and await self._rechecks.is_reusable(ledger.ledger_id, segment)
            ):
                found.append(segment)
        is_complete = bool(found) and found[-1].entries.stop == ledger.entries
        return found if is_complete or len(found) < MAX_SEGMENTS else []
