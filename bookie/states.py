"""Stores durably which ledgers are fenced or deleted, and whether the bookie has lost data."""

import logging
from collections.abc import Callable
from dataclasses import replace

from bookie.counters import StorageCounters
from bookie.index import Index, IndexBatch
from bookie.ledger_state import LedgerState, NodeState
from bookie.ledger_table import Ledger, LedgerTable
from bookie.log_record import LogRecord
from bookie.pending import PendingRecords
from bookie.record import RecordKind
from ledger.wire import Status
from magnetar.ids import LedgerId
from magnetar.runtime.clock import Clock
from serverlib.in_turns import in_turns

_log = logging.getLogger(__name__)


class StoredStates:
    """Changes the stored states of ledgers and of the bookie.

    Each method that makes a change returns whether the change became durable. It returns False if
    the disk is full or has failed.
    """

    def __init__(
        self,
        table: LedgerTable,
        index: Index,
        pending: PendingRecords,
        clock: Clock,
        counters: StorageCounters,
    ) -> None:
        self._table, self._index, self._pending = table, index, pending
        self._clock, self._counters = clock, counters
        self._is_allowing_groups = False
        self.on_node_state: Callable[[], None] = lambda: None
        """Called after a change to the bookie's data loss state has become durable."""

    async def fence(self, ledger: Ledger) -> bool:
        """Fence the ledger.

        Once the fence is durable, every earlier add has either been stored or failed for good.
        """
        ledger.fenced = True
        if ledger.state.fenced:
            return True
        self._counters.fences += 1
        return await self._change(ledger, replace(ledger.latest_state, fenced=True))

    async def _change(self, ledger: Ledger, state: LedgerState) -> bool:
        state = replace(
            state, version=ledger.latest_state.version + 1, changed_ms=self._clock.wall_ms()
        )
        ledger.latest_state = state
        ledger.known = True
        record = LogRecord.control(RecordKind.LEDGER_STATE, state.encode(), ledger.ledger_id)
        self._table.pin(ledger.ledger_id)
        self._pending.append(record)
        if await self._pending.settled(record) is not Status.OK:
            return False
        ledger.state = ledger.state.merged(state)
        ledger.deleted = ledger.state.deleted
        return True

    async def delete_ledger(self, ledger_id: LedgerId) -> bool:
        """Remove the ledger's entries and keep a tombstone.

        The caller must have proved that the ledger's metadata no longer exists.
        """
        ledger = await self._table.fetch(ledger_id)
        ledger.fenced = True
        if ledger.deleted:
            return True
        if not await self._change(ledger, replace(ledger.latest_state, deleted=True)):
            return False
        ledger.clear_recent()
        self._counters.ledgers_deleted += 1
        return True

    def drop_deleted(self) -> None:
        """Free the memory of deleted ledgers."""
        self._table.drop_deleted()

    async def prune_tombstones(self, older_than_ms: int) -> int:
        """Remove the tombstones older than this wall-clock time, and return their number."""
        pruned: list[LedgerId] = []
        async for ledger_id, stored in in_turns(self._index.states()):
            state = LedgerState.decode(stored)
            if state.deleted and state.changed_ms < older_than_ms:
                pruned.append(ledger_id)
        if pruned:
            self._index.write(IndexBatch(pruned=pruned))
            for ledger_id in pruned:
                self._table.drop(ledger_id)
        return len(pruned)

    @property
    def node_state(self) -> NodeState:
        """The bookie's own state, which records whether it has lost data."""
        return self._table.node_state

    async def bound_limbo(self, highest: LedgerId) -> bool:
        """Record that the data loss affects only ledger ids up to `highest`."""
        return await self._change_node(self.node_state.bounded(highest))

    async def enter_limbo(self, reason: str) -> bool:
        """Record, on an operator's command, that this bookie may have lost data.

        The bookie is then in limbo: it answers UNKNOWN for a missing entry, since the entry may
        once have existed. `reason` is written to the log.
        """
        return await self._change_node(self.node_state.entered_limbo(), f"limbo: {reason}")

    async def accept_loss(self, reason: str, ledger_id: LedgerId | None = None) -> bool:
        """Accept the data loss for one ledger, or for all if `ledger_id` is None.

        The bookie then reports the lost entries as absent. The reason is recorded in the log.
        """
        text = f"accept loss of {'all' if ledger_id is None else ledger_id}: {reason}"
        _log.warning("%s", text)
        if ledger_id is None:
            return await self._change_node(self.node_state.accepted(), text)
        if not await self._pending.write([LogRecord.control(RecordKind.AUDIT, text.encode())]):
            return False
        return await self.clear_limbo(ledger_id)

    def is_loss_accepted(self, ledger_id: LedgerId) -> bool:
        """Return whether an operator has accepted the bookie's latest data loss for this ledger."""
        return self._table.get(ledger_id).state.limbo_cleared >= self.node_state.limbo_epoch

    async def end_limbo(self) -> bool:
        """Record that all lost entries are restored, so entries may be reported as absent again."""
        return await self._change_node(self.node_state.accepted(), "limbo ended: repaired")

    async def clear_limbo(self, ledger_id: LedgerId) -> bool:
        """Record that the bookie's data loss no longer affects this ledger.

        The bookie may then report the ledger's missing entries as absent again.
        """
        ledger = self._table.get(ledger_id)
        cleared = replace(ledger.latest_state, limbo_cleared=self.node_state.limbo_epoch)
        return await self._change(ledger, cleared)

    async def _change_node(self, state: NodeState, audit: str = "") -> bool:
        records = [LogRecord.control(RecordKind.NODE_STATE, state.encode())]
        if audit:
            records.append(LogRecord.control(RecordKind.AUDIT, audit.encode()))
        if not await self._pending.write(records):
            return False
        self._table.set_node_state(state.merged(self.node_state))
        self.on_node_state()
        return True

    def allows_groups(self) -> bool:
        """Return whether the stored state allows groups in the log. If not, start to change it."""
        if not self.node_state.has_groups and not self._is_allowing_groups:
            self._is_allowing_groups, state = True, replace(self.node_state, has_groups=True)

            def written(status: Status) -> None:
                self._is_allowing_groups = False
                if status is Status.OK:
                    self._table.set_node_state(self.node_state.merged(state))

            record = LogRecord.control(RecordKind.NODE_STATE, state.encode())
            record.waiters.append(written)
            self._pending.append(record)
        return self.node_state.has_groups

    async def carry_states(self, ledger_ids: list[LedgerId]) -> bool:
        """Append the current states of the bookie and of these ledgers to the log again.

        Compaction can then delete the old log files without losing any state.
        """
        records = [LogRecord.control(RecordKind.NODE_STATE, self.node_state.encode())]
        for ledger_id in ledger_ids:
            ledger = self._table.loaded(ledger_id)
            state = ledger.latest_state.encode() if ledger else self._index.state(ledger_id)
            if state is not None:
                records.append(LogRecord.control(RecordKind.LEDGER_STATE, state, ledger_id))
                self._table.pin(ledger_id)
        return await self._pending.write(records)
