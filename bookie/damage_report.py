"""Says what a bookie cannot serve or may have lost, and why. `doctor` shows it."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from bookie.log_files import DamagedRecord, file_name
from bookie.loss import describe_rollback, describe_unreadable
from bookie.record import FileId
from bookie.storage import BookieStorage
from magnetar.ids import EntryId, LedgerId
from metadata.bookies import BookieDamage

MAX_REPORTED: Final = 10
"""The most places, and the most ranges of entries, that a bookie's registration names."""


class DamageReport:
    """The damage that the start or a read has found, for as long as it lasts."""

    def __init__(self, storage: BookieStorage, *, only_copy: bool) -> None:
        self._storage = storage
        self._only_copy = only_copy
        self._gaps: list[BookieDamage] = []

    def found(self) -> tuple[BookieDamage, ...]:
        places = [BookieDamage(cause) for _, cause in self._places()]
        entries = [*self._gaps, *self._damaged_entries()]
        return (*places[:MAX_REPORTED], *entries[:MAX_REPORTED])

    def files(self) -> set[FileId]:
        """Return the files that have damage. Raises CorruptRecord."""
        storage = self._storage
        damaged = {file_id for file_id, _ in self._places()}
        for ledger_id, entry_id in storage.reader.damaged_entries:
            damaged |= {
                record.file_id for record in storage.index.locate(ledger_id, entry_id, 1, 0)
            }
        return damaged & storage.files.listed

    async def find_gaps(self) -> None:
        """Find the entries that were in the damaged places. Call this after the start.

        A ledger's only copy has all its entries, so each gap in it is a loss.
        """
        if not self._only_copy:
            return
        for file_id, cause in dict(reversed([*self._places()])).items():
            async for ledger_id in self._storage.files.usage.in_file(file_id):
                if all(gap.ledger_id != ledger_id for gap in self._gaps):
                    await self._find_gaps_of(ledger_id, cause)

    async def check_again(self) -> None:
        """Forget the entries that were replaced, deleted or can be read again.

        Raises CorruptRecord.
        """
        storage, damaged = self._storage, self._storage.reader.damaged_entries
        self._gaps = [x for x in self._gaps if storage.index.last_entry(x.ledger_id) > x.last_entry]
        for ledger_id, entry_id in [*damaged]:
            try:
                [*await storage.files.fetch(storage.index.locate(ledger_id, entry_id, 1, 0))]
            except DamagedRecord:
                continue
            del damaged[ledger_id, entry_id]

    async def _find_gaps_of(self, ledger_id: LedgerId, cause: str) -> None:
        expected = 0
        async for entry_ids, _ in self._storage.indexed_records(ledger_id):
            if entry_ids.start > expected:
                first, last = EntryId(expected), EntryId(entry_ids.start - 1)
                self._gaps.append(BookieDamage(cause, ledger_id, first, last))
            expected = entry_ids.stop

    def _places(self) -> Iterator[tuple[FileId, str]]:
        """Yield the damage whose content is unknown."""
        storage, outcome = self._storage, self._storage.outcome
        state, unread = storage.states.node_state, storage.unread.pages
        for pages in unread:
            yield pages.file_id, describe_unreadable(pages)
        for file_id, offset in state.known_damage:
            if file_id in storage.files and all(pages.file_id != file_id for pages in unread):
                yield file_id, f"{file_name(file_id)} is damaged from offset {offset} on"
        if state.in_limbo or self._only_copy:
            for file_id in outcome.lost_files:
                yield file_id, f"{file_name(file_id)} is missing"
            if outcome.rolled_back:
                yield FileId(0), describe_rollback(outcome)

    def _damaged_entries(self) -> list[BookieDamage]:
        ranges: list[BookieDamage] = []
        for (ledger_id, entry_id), cause in sorted(self._storage.reader.damaged_entries.items()):
            if ranges and (ranges[-1].ledger_id, ranges[-1].last_entry + 1) == (
                ledger_id,
                entry_id,
            ):
                ranges[-1] = replace(ranges[-1], last_entry=entry_id)
            else:
                ranges.append(BookieDamage(cause, ledger_id, entry_id, entry_id))
        return ranges
