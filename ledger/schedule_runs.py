"""Stores a topic's delayed messages in runs. A run is a closed ledger sorted by due time.

The topic's metadata lists a new run as unfinished before its first entry is written. After a crash,
the next owner can therefore find and delete the run. The run is used only once it is marked as
finished. If it was merged from older runs, the same metadata write removes those.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from ledger.doomed_ledgers import delete_doomed, with_doomed
from ledger.driver import LedgerStore, LedgerWriterHandle, ReadHandle
from ledger.position import Position
from ledger.quorum import Quorums
from ledger.run_writer import SequentialWriter
from ledger.topic_record import OwnedTopic
from magnetar.errors import EntryNotFound, LedgerError, LedgerFenced
from magnetar.ids import EntryId, LedgerId
from metadata.topics import ScheduleRun, TopicRecord

UNFINISHED: Final = -1
MAX_OPEN_READERS: Final = 128


class Covered(NamedTuple):
    """How far a topic's log of delayed messages has been copied into runs.

    Every message up to the log position `record` has been copied. So has every message with a
    sequence number below `sequence`.
    """

    record: Position
    sequence: int


class RunWriter(SequentialWriter):
    """Writes one run.

    Create it with `ScheduleRuns.begin`.
    """

    def __init__(self, runs: ScheduleRuns, writer: LedgerWriterHandle) -> None:
        super().__init__(writer)
        self._runs = runs

    async def complete(self, replaced: Sequence[LedgerId], covered: Covered | None) -> ScheduleRun:
        """Finish this run, and record that it is complete.

        This waits for the pending entries, closes the ledger, and updates the topic record.
        `replaced` lists the older ledgers that were merged into this ledger. The same update
        removes them from the topic. Raises the same errors as `write`.
        """
        await self.close()
        run = ScheduleRun(self.ledger_id, self.entries, self.size_bytes)
        await self._runs.completed(run, replaced, covered)
        return run


class ScheduleRuns:
    """Creates, reads and deletes a topic's runs."""

    def __init__(
        self,
        owned: OwnedTopic,
        ledgers: LedgerStore,
        quorums: Callable[[], Quorums],
        on_fenced: Callable[[LedgerError], None],
    ) -> None:
        self._owned = owned
        self._ledgers = ledgers
        self._quorums = quorums
        self._on_fenced = on_fenced
        self._readers: OrderedDict[LedgerId, ReadHandle] = OrderedDict()

    @property
    def finished(self) -> tuple[ScheduleRun, ...]:
        return tuple(run for run in self._owned.record.schedule_runs if run.entries != UNFINISHED)

    @property
    def covered(self) -> Covered:
        """How far the log of delayed messages has been copied into runs."""
        record = self._owned.record
        ledger_id, entry_id = record.schedule_covered
        return Covered(
            Position(LedgerId(ledger_id), EntryId(entry_id)), record.schedule_covered_sequence
        )

    async def begin(self) -> RunWriter:
        """Create a run, and return its writer.

        The topic record lists the ledger as unfinished. Raises NotEnoughBookies, ConnectionLoss or
        LedgerFenced.
        """
        writer = RunWriter(self, await self._ledgers.create(self._quorums()))

        def listed(record: TopicRecord) -> TopicRecord:
            runs = (*record.schedule_runs, ScheduleRun(writer.ledger_id))
            return replace(record, schedule_runs=runs)

        await writer.register(lambda: self._update(listed), self._owned, self._ledgers)
        return writer

    async def completed(
        self, run: ScheduleRun, replaced: Sequence[LedgerId], covered: Covered | None
    ) -> None:
        """Mark a run as finished, and delete the runs that it replaces.

        Raises LedgerFenced.
        """

        def changed(record: TopicRecord) -> TopicRecord:
            kept = tuple(
                run if one.ledger_id == run.ledger_id else one
                for one in record.schedule_runs
                if one.ledger_id not in replaced
            )
            if covered is not None:
                record = replace(
                    record,
                    schedule_covered=(covered.record.ledger_id, covered.record.entry_id),
                    schedule_covered_sequence=covered.sequence,
                )
            return with_doomed(replace(record, schedule_runs=kept), replaced)

        await self._update(changed)
        await self._deleted(replaced)

    async def drop(self, ledger_ids: Sequence[LedgerId]) -> None:
        """Remove these runs from the topic record, and delete them.

        Raises LedgerFenced.
        """
        if ledger_ids:
            await self._update(lambda record: _without(record, ledger_ids))
            await self._deleted(ledger_ids)

    async def drop_unfinished(self) -> None:
        """Delete the runs that were left half written."""
        unfinished = _unfinished(self._owned.record)
        if unfinished:
            # Check the record again: a write whose caller was cancelled may have completed a run.
            await self._update(
                lambda record: _without(
                    record, [one for one in _unfinished(record) if one in unfinished]
                )
            )
            await self._deleted(unfinished)

    async def read(
        self, ledger_id: LedgerId, first: int, max_entries: int, max_bytes: int
    ) -> list[bytes]:
        """Read a finished run, starting at the entry id `first`.

        The result respects `max_entries` and `max_bytes`, but always has at least one entry. Raises
        EntryUnknown if the read should be retried later, and EntryNotFound or LedgerNotFound if
        data is lost.
        """
        reader = self._readers.get(ledger_id)
        if reader is None:
            reader = self._readers[ledger_id] = await self._ledgers.open(ledger_id)
            while len(self._readers) > MAX_OPEN_READERS:
                self._readers.popitem(last=False)
        else:
            self._readers.move_to_end(ledger_id)
        entries = await reader.read(EntryId(first), max_entries, max_bytes)
        if not entries:
            raise EntryNotFound(
                f"cannot read delayed messages: entry {first} of ledger {ledger_id} does not exist"
            )
        return [entry.body for entry in entries]

    async def _update(self, change: Callable[[TopicRecord], TopicRecord]) -> None:
        try:
            await self._owned.update(change)
        except LedgerFenced as error:
            self._on_fenced(error)
            raise

    async def _deleted(self, ledger_ids: Sequence[LedgerId]) -> None:
        for ledger_id in ledger_ids:
            self._readers.pop(ledger_id, None)
        await delete_doomed(self._owned, self._ledgers)


def _unfinished(record: TopicRecord) -> list[LedgerId]:
    return [run.ledger_id for run in record.schedule_runs if run.entries == UNFINISHED]


def _without(record: TopicRecord, ledger_ids: Sequence[LedgerId]) -> TopicRecord:
    kept = tuple(one for one in record.schedule_runs if one.ledger_id not in ledger_ids)
    return with_doomed(replace(record, schedule_runs=kept), ledger_ids)
