"""Reads a topic's owed runs: copies of the messages that clients need after their retention."""

import logging
from functools import cached_property

from broker.topic.log.compacted_blocks import CompactedBlocks, Earlier
from broker.topic.log.compacted_entry import CompactedEntry
from broker.topic.log.holes import LOST
from broker.topic.log.topic_log import TopicLog
from ledger.managed_log import ManagedLog
from magnetar.errors import CorruptRecord, MagnetarError
from metadata.compaction import CompactedRun, OwedRuns

_log = logging.getLogger(__name__)


class OwedLog:
    """Has all owed messages from `start` up to `below`, under their ordinals in the log."""

    def __init__(self, log: TopicLog) -> None:
        self._log = log
        self._lost: set[int] = set()
        self._has_reported = False

    @property
    def state(self) -> OwedRuns:
        return self._log.managed.record.compaction.owed

    @property
    def below(self) -> int:
        """The ordinal from which owed messages are read from the log instead."""
        return self.state.below

    @property
    def start(self) -> int:
        """The ordinal below which messages were deleted on request, or by the backlog quota."""
        return max(self.state.start, self._log.offsets.start)

    @cached_property
    def _blocks(self) -> CompactedBlocks:
        assert isinstance(self._log.managed, ManagedLog), "only persistent topics have runs"
        return CompactedBlocks(self._log.managed)

    def forget(self) -> None:
        """Free the cached blocks."""
        if "_blocks" in vars(self):
            self._blocks.forget()

    def messages_from(self, ordinal: int) -> int:
        """Return an upper bound of the number of stored messages from this ordinal on."""
        return sum(one.messages for one in self.state.runs if one.horizon > ordinal)

    async def read(self, ordinal: int) -> tuple[list[CompactedEntry], int]:
        """Return some entries from this ordinal on, and the ordinal after them."""
        while True:
            state = self.state
            runs = [one for one in state.runs if one.horizon > ordinal]
            try:
                found = await self._search(runs, lambda entry: entry.end_ordinal <= ordinal)
                found = await self.without_erased(found)
            except MagnetarError:
                if state.runs == self.state.runs:
                    raise
            else:
                return found, found[-1].end_ordinal if found else state.below

    async def append_time_ms(self, ordinal: int) -> int:
        """Return when the first message from this ordinal on was stored, or 0 if there is none."""
        log = self._log
        is_copied = ordinal < self.below and ordinal < (await log.first_stored_ordinal() or 0)
        if is_copied and (found := (await self.read(ordinal))[0]):
            return found[0].append_time_ms
        entry = await log.next_stored(await log.before_ordinal(ordinal))
        return 0 if entry is None else entry.append_time_ms

    async def first_from_time(self, time_ms: int) -> int | None:
        """Return the ordinal of the first entry that was stored at this time or later, if any."""
        found = await self._search([*self.state.runs], lambda one: one.append_time_ms < time_ms)
        return found[0].first_ordinal if found else None

    async def first_after_ledger(self, ledger_id: int) -> int:
        """Return the ordinal of the first entry from a later ledger of the log, or `below`."""
        runs = [one for one in self.state.runs if one.last_entry[0] > ledger_id]
        found = await self._search(runs, lambda one: one.ledger_id <= ledger_id)
        return found[0].first_ordinal if found else self.below

    async def ordinal_with_bytes(self, size_bytes: int) -> int:
        """Return an ordinal from which the runs have at most this many bytes."""
        for run in reversed(self.state.runs):
            if run.size_bytes <= size_bytes:
                size_bytes -= run.size_bytes
                continue
            for number in reversed(range(run.blocks)):
                size_bytes -= 1  # the block's version
                for entry in reversed(await self.block(run, number)):
                    if (size_bytes := size_bytes - len(entry.encode())) < 0:
                        return entry.end_ordinal
        return 0

    async def _search(self, runs: list[CompactedRun], earlier: Earlier) -> list[CompactedEntry]:
        for run in runs:
            try:
                if found := await self._blocks.search(run, earlier):
                    return found
            except CorruptRecord as error:
                self._accept_loss(run, error)
        return []

    async def block(self, run: CompactedRun, number: int) -> list[CompactedEntry]:
        """Return the entries of one block. There are none if a restore has lost its run."""
        try:
            if run.ledger_id not in self._lost:
                return await self._blocks.block(run, number)
        except CorruptRecord as error:
            self._accept_loss(run, error)
        return []

    def _accept_loss(self, run: CompactedRun, error: CorruptRecord) -> None:
        """Raise the error, unless the run was deleted between a backup and its restore."""
        is_restored = run.ledger_id < self._log.gaps.restored_below and run in self.state.runs
        if not (is_restored and isinstance(error.__cause__, LOST)):
            raise error
        if run.ledger_id not in self._lost:
            self._lost.add(run.ledger_id)
            _log.warning(
                "%s: the owed messages from %d to %d were deleted or copied since the backup; look"
                " for a copy with `magnetar admin ledgers unclaimed`",
                self._log.managed.record.name,
                run.start,
                run.horizon - 1,
            )

    async def without_erased(self, entries: list[CompactedEntry]) -> list[CompactedEntry]:
        """Remove the messages that compaction has erased (C6)."""
        if not self._log.managed.record.compaction.erased_below:
            return entries
        marked = await self._log.compacted_blocks.without_erased([*entries])
        left = [one.without(other.removed) for one, other in zip(entries, marked, strict=True)]
        self._report_uncompacted(
            [x for x, y in zip(entries, left, strict=True) if x.kept != y.kept]
        )
        return left

    def _report_uncompacted(self, erased: list[CompactedEntry]) -> None:
        """Warn of erased copies that are older than the first compaction, and so may be current."""
        run = self._log.compacted_run
        if run and erased and erased[0].first_ordinal < run.start and not self._has_reported:
            self._has_reported = True
            _log.warning(
                "%s: the policy compaction_max_lag_ms has erased the messages before %d that"
                " offline clients were still owed; retention had deleted them from the log, so"
                " compaction cannot tell which of them were replaced",
                self._log.managed.record.name,
                run.start,
            )
