"""Replays the log at startup, and classifies any damage that it finds.

A durable mark is a position up to which the log is known to have been synced. Each commit header
stores one, and so does the index. The highest of them, M, divides the log:

    before M   The data was synced once, so anything unreadable is corruption. If a record's
               header is intact, only that entry is unavailable. Otherwise any entry may be
               lost, so the bookie enters limbo: it stops reporting entries as absent.
    after M    A crash may have torn the data. Unreadable records were never acknowledged and
               are dropped. Readable ones may have been acknowledged, so they are copied into a
               new file and synced before the port opens.

A file that was being written ends in zeros. After M they are unused space, and before M they are
corruption like any other (R25).

The bookie also reports its durable mark to the metadata store. A log that ends before that mark was
restored from an older snapshot, or was truncated. The bookie then enters limbo too (R17).
"""

from __future__ import annotations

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
    RECORD_HEADER_BYTES,
    FileId,
    Location,
    LogPosition,
    RecordKind,
    encode_files,
    parse_files,
)
from bookie.scan import Damage, FoundCommit, FoundRecord, is_zeroed_end, missing_before, scan_file
from magnetar.errors import CorruptRecord, InvalidFrame
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import yield_to_loop

_BATCH_RECORDS: Final = 512

_log = logging.getLogger(__name__)


@dataclass(slots=True, kw_only=True)
class ReplayOutcome:
    """What the replay of the log found at startup, such as damage and records to copy."""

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
    corrupt_entries: list[tuple[LedgerId, EntryId]] = field(default_factory=list)
    lost_files: list[FileId] = field(default_factory=list)
    leftovers: list[FileId] = field(default_factory=list)
    """The obsolete files. Startup deletes them once the new log file is written and synced."""
    index_rebuilt: bool = False

    @property
    def rolled_back(self) -> bool:
        """Whether the log ends before `reported_mark`, as it does after a restore from a
        snapshot.
        """
        return self.end < self.reported_mark

    @property
    def damaged(self) -> bool:
        """Whether a log file is missing, or replay found new corruption."""
        known = self.node_state.known_damage
        return bool(self.lost_files or any(d.start not in known for d in self.corrupt))

    @property
    def limbo(self) -> bool:
        """Whether an unknown amount of data is lost, so a missing entry may once have existed."""
        return self.rolled_back or self.damaged


class Replay:
    """One pass over the part of the log that is not indexed yet."""

    def __init__(
        self, files: LogFiles, index: Index, reported_mark: LogPosition = LOG_START
    ) -> None:
        self._files = files
        self._index = index
        self._outcome = ReplayOutcome(reported_mark=reported_mark)
        self._batch = IndexBatch()
        self._reached: LogPosition | None = None
        self._deleted: dict[LedgerId, bool] = {}
        """Whether each ledger in the replayed part of the log has a tombstone."""
        self._listed: tuple[FileId, ...] | None = None
        self._tail: list[FoundCommit] = []
        self._damages: list[Damage] = []
        self._marks: dict[FileId, int] = {}

    async def run(self) -> ReplayOutcome:
        """Index the log up to the last position known to be synced, and return the findings.

        The files must be open. They are not modified.
        """
        outcome = self._outcome
        self._begin()
        await self._files.usage.load(self._index)
        if outcome.index_rebuilt:
            await self._files.usage.drop_files(kept=())  # an interrupted rebuild counted them
        start = outcome.mark
        logs = [file_id for file_id in self._files.ids() if not is_run(file_id)]
        scanned = before = 0
        for file_id in logs:
            if file_id < start.file_id:
                continue
            first = end = start.offset if file_id == start.file_id else 0
            for found in scan_file(self._files[file_id], file_id, first):
                self._process(found)
                scanned += 1
                if isinstance(found, FoundCommit):
                    end = found.header.end
                if scanned % 64 == 0:
                    self._files.replayed_bytes = before + end - first
                    await yield_to_loop()  # let sessions and health checks run meanwhile
            before += end - first
            self._files.replayed_bytes = before
        if any(damage.start == start for damage in self._damages):
            # The length of a file with zeros does not show that it has all indexed commits (R25).
            self._damages += missing_before(self._files[start.file_id], *start)
        self._end_of_logs(logs)
        for file_id in sorted(self._files.listed):
            # Damage can silently roll RocksDB back to before a compaction.
            if is_run(file_id) and not self._files.live_bytes(file_id):
                await self._index_run(file_id)
        if not outcome.limbo:
            # After a loss, the index stays before it until the limbo is recorded, so that a crash
            # until then finds the damage again.
            self._batch.position = self._reached
        self._write()
        return outcome

    def _begin(self) -> None:
        outcome, index = self._outcome, self._index
        position = index.position()
        if position is None:
            outcome.index_rebuilt = True
            return
        outcome.mark = outcome.end = position
        node_state = index.node_state()
        if node_state is not None:
            outcome.node_state = NodeState.decode(node_state)
        files = index.files()
        if files is not None:
            self._listed = parse_files(files)

    def _process(self, found: FoundCommit | Damage) -> None:
        if isinstance(found, Damage):
            self._damages.append(found)
            return
        outcome, header = self._outcome, found.header
        outcome.next_sequence = max(outcome.next_sequence, header.sequence + 1)
        file_id, offset = header.mark
        self._marks[file_id] = max(self._marks.get(file_id, 0), offset)
        outcome.mark = max(outcome.mark, header.mark)
        if found.is_intact:
            outcome.end = max(outcome.end, found.end)
        if found.damage is not None:
            self._damages.append(found.damage)
        self._tail.append(found)
        while self._tail and self._tail[0].end <= outcome.mark:
            self._apply(self._tail.pop(0))

    def _end_of_logs(self, logs: list[FileId]) -> None:
        """Finish the scan: classify each damaged region as corruption or as a torn write.

        Also collect the intact records after the last position known to be synced.
        """
        outcome = self._outcome
        for file_id, offset in sorted(self._marks.items()):
            if file_id in self._files and self._files[file_id].size_bytes < offset:
                size = self._files[file_id].size_bytes
                self._damages.append(Damage(LogPosition(file_id, size), offset))
        mark_file = outcome.mark.file_id
        if mark_file in self._files and self._files[mark_file].size_bytes < outcome.mark.offset:
            start = LogPosition(mark_file, self._files[mark_file].size_bytes)
            self._damages.append(Damage(start, outcome.mark.offset))
        for damage in self._damages:
            file = self._files[damage.start.file_id]
            if damage.start >= outcome.mark and is_zeroed_end(file, damage):
                continue
            (outcome.corrupt if damage.start < outcome.mark else outcome.torn).append(damage)
        for commit in self._tail:
            self._carry(commit)
        self._classify_files(logs)
        for damage in outcome.corrupt:
            name = file_name(damage.start.file_id)
            _log.error("%s is damaged from offset %d to %d", name, damage.start.offset, damage.end)

    def _carry(self, commit: FoundCommit) -> None:
        for record in commit.records:
            header = record.header
            if not record.body_is_intact:
                start = LogPosition(commit.file_id, record.offset)
                end = record.offset + RECORD_HEADER_BYTES + header.length
                self._outcome.torn.append(Damage(start, end))
            elif header.kind == RecordKind.FILES:
                self._listed = self._parse_files(record)
            else:
                self._outcome.carried.append(LogRecord.copy_of(header, record.body))

    def _classify_files(self, logs: list[FileId]) -> None:
        outcome = self._outcome
        present = set(self._files.ids())
        # Files started after the mark: their records are carried, so they are deleted.
        behind = {file_id for file_id in logs if file_id > outcome.mark.file_id}
        listed = present if self._listed is None else set(self._listed)
        outcome.lost_files = sorted(listed - present)
        for file_id in outcome.lost_files:
            _log.error("log file %s is missing", file_name(file_id))
        leftovers = behind
        if not outcome.limbo:
            # An unlisted file was being deleted, or is an unfinished run. In limbo the newest file
            # list may be lost, so unlisted files are kept.
            leftovers = behind | (present - listed)
        outcome.leftovers = sorted(leftovers)
        self._files.listed = present - leftovers

    # index

    def _apply(self, commit: FoundCommit) -> None:
        for record in commit.records:
            kind = record.header.kind
            if kind == RecordKind.ADD:
                self._apply_add(commit.file_id, record)
            elif not record.body_is_intact:
                place = LogPosition(commit.file_id, record.offset)
                self._damages.append(Damage(place, commit.header.end))
            elif kind == RecordKind.LEDGER_STATE:
                self._apply_ledger_state(record)
            elif kind == RecordKind.NODE_STATE:
                state = NodeState.decode(record.body)
                self._outcome.node_state = self._outcome.node_state.merged(state)
                self._batch.node_state = self._outcome.node_state.encode()
            elif kind == RecordKind.FILES:
                self._listed = self._parse_files(record)
                if self._listed is not None:
                    self._batch.files = encode_files(self._listed)
        self._reached = commit.end
        if len(self._batch.locations) >= _BATCH_RECORDS:
            self._write()

    def _is_deleted(self, ledger_id: LedgerId) -> bool:
        if ledger_id not in self._deleted:
            state = None if self._outcome.index_rebuilt else self._index.state(ledger_id)
            self._deleted[ledger_id] = state is not None and LedgerState.decode(state).deleted
        return self._deleted[ledger_id]

    def _apply_add(self, file_id: FileId, record: FoundRecord) -> None:
        header = record.header
        ledger_id = header.ledger_id
        if self._is_deleted(ledger_id):
            return
        entry_ids: Sequence[int] = header.entry_ids
        if not record.body_is_intact:
            damaged = [*map(EntryId, entry_ids)]
            self._outcome.corrupt_entries += [(ledger_id, one) for one in damaged]
            entry_ids = [one for one in damaged if not self._index.locate(ledger_id, one, 1, 0)]
            if not entry_ids:
                return  # intact copies are already known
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

        Compaction adds a file to the log only after the file is fully written. An unreadable part
        therefore cannot be an interrupted write, and counts as corruption.
        """
        self._write()
        for found in scan_file(self._files[file_id], file_id):
            if isinstance(found, Damage):
                self._outcome.corrupt.append(found)
                continue
            if found.damage is not None:
                self._outcome.corrupt.append(found.damage)
            for record in found.records:
                if record.header.kind == RecordKind.ADD:
                    self._apply_add(file_id, record)
            await yield_to_loop()

    def _write(self) -> None:
        self._files.usage.write(self._batch)
        self._batch = IndexBatch()

    def _parse_files(self, record: FoundRecord) -> tuple[FileId, ...] | None:
        try:
            return parse_files(record.body)
        except InvalidFrame as error:
            raise CorruptRecord(f"cannot read the list of log files: {error}") from error
