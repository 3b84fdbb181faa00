"""Replays the part of the log that the index lacks, at startup.

`log_pass` says how damage is classified. The bookie also reports its durable mark to the metadata
store. A log that ends before that mark was restored from an older snapshot, or was truncated. The
bookie then enters limbo too (R17).
"""

import logging
from collections.abc import Callable
from typing import override

from bookie.index import Index
from bookie.ledger_state import NodeState
from bookie.log_files import LogFiles, file_name, is_run
from bookie.log_pass import LogPass, ReplayOutcome
from bookie.log_record import LogRecord
from bookie.record import LOG_START, LogPosition, parse_files
from bookie.scan import Damage, FoundRecord, entries_in, missing_before
from magnetar.ids import NO_ENTRY_ID

_log = logging.getLogger(__name__)


class Replay(LogPass):
    """The pass from the index's position to the end of the log."""

    def __init__(
        self,
        files: LogFiles,
        index: Index,
        reported_mark: LogPosition = LOG_START,
        is_handled: Callable[[Damage], bool] = lambda _: False,
    ) -> None:
        """`is_handled` tells the damage before the mark that an earlier start has dealt with."""
        super().__init__(files, index, ReplayOutcome(reported_mark=reported_mark))
        self._is_handled = is_handled
        self._has_skipped_damage = False

    async def run(self, *, only_copy: bool = False) -> ReplayOutcome:
        """Index the log up to the last position known to be synced, and return the findings.

        The files must be open. They are not modified.
        """
        outcome = self._outcome
        self._begin()
        await self._files.usage.load(self._index)
        if outcome.index_rebuilt:
            await self._files.usage.drop_files(kept=())  # an interrupted rebuild counted them
        start = outcome.start
        logs = [file_id for file_id in self._files.ids() if not is_run(file_id)]
        await self._scan(logs)
        if any(damage.start == start for damage in self._damages):
            # The length of a file with zeros does not show that it has all indexed commits (R25).
            self._damages += missing_before(self._files[start.file_id], *start)
        self._end_of_logs(logs)
        self._classify_files()
        for file_id in sorted(self._files.listed):
            # Damage can silently roll RocksDB back to before a compaction.
            if is_run(file_id) and not self._files.live_bytes(file_id):
                await self._index_run(file_id)
        if not outcome.limbo:
            # After a loss, the index stays before it until the limbo is recorded, so that a crash
            # until then finds the damage again.
            self._batch.position = self._reached
        self._write()
        if only_copy:
            self._salvage()
        return outcome

    def _begin(self) -> None:
        outcome, index = self._outcome, self._index
        position = index.position()
        if position is None:
            outcome.index_rebuilt = True
            return
        outcome.start = outcome.mark = outcome.end = position
        node_state = index.node_state()
        if node_state is not None:
            outcome.node_state = NodeState.decode(node_state)
        files = index.files()
        if files is not None:
            self._listed = parse_files(files)

    @override
    def _note(self, damage: Damage, *, was_synced: bool) -> None:
        end = LogPosition(damage.start.file_id, damage.end)
        is_finished = is_run(end.file_id) or end <= self._outcome.mark
        if is_finished and self._is_handled(damage):
            self._has_skipped_damage |= bool(damage.unreadable)
        else:
            super()._note(damage, was_synced=was_synced)

    def _classify_files(self) -> None:
        outcome = self._outcome
        present = set(self._files.ids())
        listed = present if self._listed is None else set(self._listed)
        outcome.lost_files = sorted(listed - present)
        for file_id in outcome.lost_files:
            _log.error("log file %s is missing", file_name(file_id))
        if not (outcome.limbo or self._has_skipped_damage):
            # An unlisted file was being deleted, or is an unfinished run. After damage the newest
            # file list may be lost, so unlisted files are kept.
            outcome.leftovers = sorted({*outcome.leftovers, *(present - listed)})
        self._files.listed = present - set(outcome.leftovers)

    def _salvage(self) -> None:
        """Carry the intact entries behind a lost header, which no other bookie can bring back."""
        outcome = self._outcome
        outcome.carried[:0] = [
            LogRecord.copy_of(record.header, record.body)
            for damage in (*outcome.corrupt, *outcome.unread)
            for record in entries_in(self._files[damage.start.file_id], damage)
            if self._index.last_entry(record.header.ledger_id) != NO_ENTRY_ID
            and len(self._not_indexed(record)) == len(record.header.entry_ids)
        ]

    @override
    def _apply_node_state(self, state: NodeState) -> None:
        super()._apply_node_state(state)
        self._batch.node_state = self._outcome.node_state.encode()

    @override
    def _apply_files(self, record: FoundRecord, *, is_synced: bool) -> None:
        super()._apply_files(record, is_synced=is_synced)
        if is_synced:
            self._batch.files = record.body
