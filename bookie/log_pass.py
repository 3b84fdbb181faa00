"""Indexes a part of the log, and classifies any damage that it finds.

A durable mark is a position up to which the log is known to have been synced. Each commit header
stores one, and so does the index. The highest of them, M, divides the log:

    before M   The data was synced once, so anything invalid is corruption. If a record's
               header is intact, only that entry is unavailable. Otherwise any entry may be
               lost, so the bookie enters limbo: it stops reporting entries as absent.
    after M    A crash may have torn the data. Invalid records were never acknowledged and
               are dropped. Intact ones may have been acknowledged, so they are copied into a
               new file and synced before the port opens. Then the tail is cut off.

A file that was being written ends in zeros. After M they are unused space, and before M they are
corruption like any other (R25).

What the disk cannot read is neither. It may have had any record, and a higher mark. So the bookie
enters limbo, and a tail with such a part is not cut off (R29).
"""

import logging
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from bookie.index import Index, IndexBatch
from bookie.ledger_state import LedgerState, NodeState
from bookie.log_files import LogFiles, file_name, is_run
from bookie.log_record import LogRecord
from bookie.record import (
    LOG_START,
    FileId,
    Location,
    LogPosition,
    RecordKind,
    parse_files,
)
from bookie.scan import Damage, FoundCommit, FoundRecord, is_zeroed_end, scan_file
from magnetar.errors import CorruptRecord, InvalidFrame
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import yield_to_loop

_BATCH_RECORDS: Final = 512

_log = logging.getLogger(__name__)


@dataclass(slots=True, kw_only=True)
class ReplayOutcome:
    """What the replay of the log found at startup, such as damage and records to copy."""

    start: LogPosition = LOG_START
    mark: LogPosition = LOG_START
    end: LogPosition = LOG_START
    """The position up to which the log is readable."""
    reported_mark: LogPosition = LOG_START
    """The position up to which the log was once synced, as reported to the metadata store."""
    next_sequence: int = 0
    node_state: NodeState = field(default_factory=NodeState)
    carried: list[LogRecord] = field(default_factory=list)
    """The intact records after the last position known to be synced.

    Startup copies these records into a new log file.
    """
    torn: list[Damage] = field(default_factory=list)
    corrupt: list[Damage] = field(default_factory=list)
    unread: list[Damage] = field(default_factory=list)
    """The regions whose content is unknown because of a read error."""
    corrupt_entries: dict[tuple[LedgerId, EntryId], str] = field(default_factory=dict)
    """The entries with an intact header and a damaged or unreadable body, each with the cause."""
    lost_files: list[FileId] = field(default_factory=list)
    cuts: list[LogPosition] = field(default_factory=list)
    """The positions at which startup truncates files, once the new log file is synced."""
    leftovers: list[FileId] = field(default_factory=list)
    """The obsolete files, which startup deletes then."""
    index_rebuilt: bool = False

    @property
    def keeps_tail(self) -> bool:
        """Whether something after the mark could not be read."""
        ends = (LogPosition(damage.start.file_id, damage.end) for damage in self.unread)
        return any(end > self.mark and not is_run(end.file_id) for end in ends)

    @property
    def rolled_back(self) -> bool:
        """Whether the log ends before `reported_mark`, as it does after a restore from a
        snapshot.
        """
        return self.end < self.reported_mark and not self.keeps_tail

    @property
    def has_new_corruption(self) -> bool:
        return any(damage.start not in self.node_state.known_damage for damage in self.corrupt)

    @property
    def damaged(self) -> bool:
        """Whether a log file is missing, or replay found new corruption or a read error."""
        return bool(self.lost_files or self.unread or self.has_new_corruption)

    @property
    def limbo(self) -> bool:
        """Whether an unknown amount of data is lost, so a missing entry may once have existed."""
        return self.rolled_back or self.damaged


class LogPass:
    """One pass over log files. It writes to the index, and changes no file."""

    def __init__(self, files: LogFiles, index: Index, outcome: ReplayOutcome) -> None:
        self._files = files
        self._index = index
        self._outcome = outcome
        self._batch = IndexBatch()
        self._reached: LogPosition | None = None
        self._deleted: dict[LedgerId, bool] = {}
        """Whether each ledger in the replayed part of the log has a tombstone."""
        self._listed: tuple[FileId, ...] | None = None
        self._tail: list[FoundCommit] = []
        self._damages: list[Damage] = []
        self._marks: dict[FileId, int] = {}

    async def _scan(self, logs: Sequence[FileId]) -> None:
        """Read these files from the outcome's start on."""
        start = self._outcome.start
        scanned = before = 0
        for file_id in logs:
            if file_id < start.file_id:
                continue
            first = end = start.offset if file_id == start.file_id else 0
            for region in scan_file(self._files[file_id], file_id, first):
                self._process(region)
                scanned += 1
                if isinstance(region, FoundCommit):
                    end = region.header.end
                if scanned % 64 == 0:
                    self._files.replayed_bytes = before + end - first
                    await yield_to_loop()  # let sessions and health checks run meanwhile
            before += end - first
            self._files.replayed_bytes = before

    def _process(self, region: FoundCommit | Damage) -> None:
        if isinstance(region, Damage):
            self._damages.append(region)
            return
        outcome, header = self._outcome, region.header
        outcome.next_sequence = max(outcome.next_sequence, header.sequence + 1)
        file_id, offset = header.mark
        self._marks[file_id] = max(self._marks.get(file_id, 0), offset)
        outcome.mark = max(outcome.mark, header.mark)
        if region.is_intact:
            outcome.end = max(outcome.end, region.end)
        if region.damage is not None:
            self._damages.append(region.damage)
        self._tail.append(region)
        while self._tail and self._tail[0].end <= outcome.mark:
            self._apply(self._tail.pop(0))

    def _end_of_logs(self, logs: Sequence[FileId]) -> None:
        """Finish the scan: classify each damaged region, and decide what becomes of the tail."""
        outcome, files = self._outcome, self._files
        marks = self._marks | {outcome.mark.file_id: outcome.mark.offset}
        for file_id, offset in sorted(marks.items()):
            if file_id in files and (size := files[file_id].size_bytes) < offset:
                self._damages.append(Damage(LogPosition(file_id, size), offset))
        for commit in self._tail:
            self._carry(commit)
        for damage in self._damages:
            file = files[damage.start.file_id]
            if damage.start >= outcome.mark and is_zeroed_end(file, damage):
                continue
            self._note(damage, was_synced=damage.start < outcome.mark)
        if not outcome.keeps_tail:
            outcome.cuts.append(outcome.mark)
            outcome.leftovers += [file_id for file_id in logs if file_id > outcome.mark.file_id]

    def _note(self, damage: Damage, *, was_synced: bool) -> None:
        if damage.unreadable:
            self._outcome.unread.append(damage)
        elif was_synced:
            self._outcome.corrupt.append(damage)
            name = file_name(damage.start.file_id)
            _log.error("%s is damaged from offset %d to %d", name, damage.start.offset, damage.end)
        else:
            self._outcome.torn.append(damage)

    def _carry(self, commit: FoundCommit) -> None:
        for record in commit.records:
            header = record.header
            if not record.body_is_intact:
                self._damages.append(commit.damage_in(record.offset, record.end))
            elif header.kind == RecordKind.FILES:
                self._apply_files(record, is_synced=False)
            else:
                self._outcome.carried.append(LogRecord.copy_of(header, record.body))

    # index

    def _apply(self, commit: FoundCommit) -> None:
        for record in commit.records:
            kind = record.header.kind
            if kind == RecordKind.ADD:
                self._apply_add(commit, record)
            elif not record.body_is_intact:
                self._damages.append(commit.damage_in(record.offset, commit.header.end))
            elif kind == RecordKind.LEDGER_STATE:
                self._apply_ledger_state(record)
            elif kind == RecordKind.NODE_STATE:
                self._apply_node_state(NodeState.decode(record.body))
            elif kind == RecordKind.FILES:
                self._apply_files(record, is_synced=True)
        self._reached = commit.end
        if len(self._batch.locations) >= _BATCH_RECORDS:
            self._write()

    def _apply_node_state(self, state: NodeState) -> None:
        self._outcome.node_state = self._outcome.node_state.merged(state)

    def _apply_files(self, record: FoundRecord, *, is_synced: bool) -> None:
        try:
            self._listed = parse_files(record.body)
        except InvalidFrame as error:
            raise CorruptRecord(f"cannot read the list of log files: {error}") from error

    def _is_deleted(self, ledger_id: LedgerId) -> bool:
        if ledger_id not in self._deleted:
            state = None if self._outcome.index_rebuilt else self._index.state(ledger_id)
            self._deleted[ledger_id] = state is not None and LedgerState.decode(state).deleted
        return self._deleted[ledger_id]

    def _not_indexed(self, record: FoundRecord) -> list[int]:
        ledger_id, entry_ids = record.header.ledger_id, record.header.entry_ids
        return [
            entry for entry in entry_ids if not self._index.locate(ledger_id, EntryId(entry), 1, 0)
        ]

    def _entries_to_index(self, record: FoundRecord) -> Sequence[int]:
        """Return the record's entry ids, except those for which the index has a better copy."""
        return record.header.entry_ids if record.body_is_intact else self._not_indexed(record)

    def _apply_add(self, commit: FoundCommit, record: FoundRecord) -> None:
        file_id, header = commit.file_id, record.header
        ledger_id = header.ledger_id
        if self._is_deleted(ledger_id):
            return
        if not record.body_is_intact:
            cause = f"the record body is damaged in {file_name(file_id)} at offset {record.offset}"
            for pages in commit.damage_in(record.offset, record.end).unreadable[:1]:
                cause = f"cannot read {file_name(file_id)} at offset {pages.start}: {pages.cause}"
            for entry_id in header.entry_ids:
                self._outcome.corrupt_entries[ledger_id, EntryId(entry_id)] = cause
        if entry_ids := self._entries_to_index(record):
            self._batch.add(ledger_id, entry_ids, Location(file_id, record.offset, header.length))

    def _apply_ledger_state(self, record: FoundRecord) -> None:
        ledger_id = record.header.ledger_id
        state = LedgerState.decode(record.body)
        known = self._batch.states.get(ledger_id) or self._index.state(ledger_id)
        if known is not None:
            state = state.merged(LedgerState.decode(known))
        self._batch.states[ledger_id] = state.encode()
        if state.deleted and not self._is_deleted(ledger_id):
            self._deleted[ledger_id] = True
            self._batch.forgotten.append(ledger_id)

    async def _index_run(self, file_id: FileId) -> None:
        """Index a file that compaction wrote.

        Compaction adds a file to the log only after the file is fully written. An invalid part
        therefore cannot be an interrupted write, and counts as corruption.
        """
        self._write()
        for region in scan_file(self._files[file_id], file_id):
            if isinstance(region, Damage):
                self._note(region, was_synced=True)
                continue
            if region.damage is not None:
                self._note(region.damage, was_synced=True)
            for record in region.records:
                if record.header.kind == RecordKind.ADD:
                    self._apply_add(region, record)
            await yield_to_loop()

    def _write(self) -> None:
        self._files.usage.write(self._batch)
        self._batch = IndexBatch()
