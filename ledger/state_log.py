"""The log of a topic's state, such as consumers' acknowledgements.

The topic's metadata lists the log's ledgers, and a new owner replays them in order. From time to
time, a snapshot of the state is written to a new ledger. Only when it is complete does that ledger
replace the old ones in the list. So after a crash at any moment, either the old ledgers or the
snapshot are in effect (M4).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from ledger.chain import EndedLedger, LedgerChain, OnAppended, Room
from ledger.doomed_ledgers import delete_doomed, with_doomed
from ledger.driver import BeforeRetry, LedgerStore, LedgerWriterHandle, ReadHandle
from ledger.quorum import Quorums
from ledger.topic_record import OwnedTopic
from magnetar.errors import EntryNotFound, LedgerError, LedgerFenced
from magnetar.ids import EntryId, LedgerId
from metadata.ledgers import STATE_PROPERTIES, LedgerState
from metadata.topics import TopicRecord

REPLAY_ENTRIES: Final = 4096
REPLAY_BYTES: Final = 4 << 20

ReadAhead = dict[LedgerId, list[bytes]]
"""A topic's state records by ledger, read in advance before this broker takes over the topic.

The records stay valid after the takeover, because confirmed entries never change.
"""


class StateLog:
    """The log of a topic's state, such as consumers' acknowledgements.

    `ManagedLog` creates it, and fences it along with the message log.
    """

    def __init__(
        self,
        owned: OwnedTopic,
        ledgers: LedgerStore,
        quorums: Callable[[], Quorums],
        recovered: Sequence[bytes],
        on_fenced: Callable[[LedgerError], None],
    ) -> None:
        self._owned = owned
        self._ledgers = ledgers
        self._recovered: list[bytes] = [*recovered]
        self._chain = LedgerChain(
            f"state of {owned.record.name}",
            ledgers,
            quorums,
            self,
            _room_in,
            on_fenced,
            STATE_PROPERTIES,
        )
        self.size_bytes = sum(map(len, recovered))
        """The number of bytes that a replay would read."""

    @classmethod
    async def recover(
        cls,
        state_ledgers: Sequence[LedgerId],
        ledgers: LedgerStore,
        read: ReadAhead,
        before_retry: BeforeRetry | None = None,
    ) -> list[bytes]:
        """Recover a topic's state ledgers, and return their records.

        `read` holds the records that `read_ahead` has already fetched, which are not read again.
        Raises RecoveryAborted or EntryUnknown.
        """
        readers = await asyncio.gather(
            *(ledgers.recover(one, before_retry) for one in state_ledgers)
        )
        for reader in readers:
            await _read_remaining(reader, read)
        return [record for ledger_id in state_ledgers for record in read[ledger_id]]

    @classmethod
    async def read_ahead(
        cls, state_ledgers: Sequence[LedgerId], ledgers: LedgerStore, read: ReadAhead
    ) -> None:
        """Read a topic's confirmed state records in advance, without fencing their writer (R15).

        The records are added to the `read` dictionary. Raises LedgerNotFound or EntryUnknown.
        """
        for ledger_id in state_ledgers:
            await _read_remaining(await ledgers.open(ledger_id), read)

    @classmethod
    async def preview(cls, state_ledgers: Sequence[LedgerId], ledgers: LedgerStore) -> list[bytes]:
        """Return the records that a recovery would probably find, without fencing their writer.

        They include all confirmed ones, and maybe others, so they are only for reports (R15).
        Raises LedgerNotFound or EntryUnknown.
        """
        read: ReadAhead = {}
        for one in state_ledgers:
            await _read_remaining(reader := await ledgers.open(one), read)
            if reader.metadata.state is not LedgerState.CLOSED:
                with suppress(EntryNotFound):  # nothing after a missing entry was confirmed
                    await _read_remaining(await ledgers.preview(one), read)
        return [record for records in read.values() for record in records]

    @property
    def pending_bytes(self) -> int:
        """The number of bytes that are appended but not stored yet."""
        return self._chain.pending_bytes

    @property
    def blocked_reason(self) -> str | None:
        """A message for operators that says why appends are blocked, or None."""
        return self._chain.blocked_reason

    async def replay(self) -> list[bytes]:
        """Return the records that the topic's earlier owners wrote, oldest first.

        The log does not keep the records in memory afterwards, so a second call returns an empty
        list.
        """
        records, self._recovered = self._recovered, []
        return records

    def append(self, record: bytes, on_done: OnAppended) -> None:
        """Append a record. `on_done` is called as in `ManagedLog.append`."""
        self.size_bytes += len(record)
        self._chain.append(record, on_done)

    async def compact(self, snapshot_records: Sequence[bytes]) -> None:
        """Replace everything appended before this call with the snapshot.

        Later appends follow the snapshot. Raises LedgerFenced, LedgerClosed or ConnectionLoss.
        """
        before = self.size_bytes
        await self._chain.replace_with_snapshot([*snapshot_records])
        self.size_bytes += sum(map(len, snapshot_records)) - before

    async def close(self) -> None:
        """Store the pending entries and reject further appends."""
        await self._chain.close()

    def fence(self, error: LedgerError) -> None:
        """Stop writing permanently, and fail pending and future appends with `error`."""
        self._chain.fence(error)

    # -- ChainRecorder -------------------------------------------------------------------------

    async def record_chain(self, ended: Sequence[EndedLedger], opened: LedgerId | None) -> None:
        """Add the opened ledger to the topic record, and delete closed ledgers that are empty.

        The topic record does not store the sizes of state ledgers.
        """
        empty = [one.ledger_id for one in ended if one.entries == 0]

        def changed(record: TopicRecord) -> TopicRecord:
            kept = tuple(one for one in record.state_ledgers if one not in empty)
            return with_doomed(_with_state_ledger(record, kept, opened), empty)

        await self._owned.update(changed)
        if empty:
            await delete_doomed(self._owned, self._ledgers)

    async def may_reference(self, ledger_id: LedgerId) -> bool:
        return await self._owned.may_reference(ledger_id)

    async def record_snapshot(self, opened: LedgerId | None) -> None:
        """Replace all state ledgers with the snapshot ledger `opened`, and delete the old ones."""

        def changed(record: TopicRecord) -> TopicRecord:
            return with_doomed(_with_state_ledger(record, (), opened), record.state_ledgers)

        await self._owned.update(changed)
        await delete_doomed(self._owned, self._ledgers)


async def _read_remaining(reader: ReadHandle, read: ReadAhead) -> None:
    records = read.setdefault(reader.ledger_id, [])
    while len(records) <= reader.last_entry:
        entries = await reader.read(EntryId(len(records)), REPLAY_ENTRIES, REPLAY_BYTES)
        records.extend(entry.body for entry in entries)


def _with_state_ledger(
    record: TopicRecord, kept: tuple[LedgerId, ...], opened: LedgerId | None
) -> TopicRecord:
    if opened is None:
        return replace(record, state_ledgers=kept)
    if record.state_ledgers and opened <= record.state_ledgers[-1]:
        raise LedgerFenced(
            f"cannot add state ledger {opened} to topic {record.name}: the id must be higher than"
            f" the previous state ledger id, {record.state_ledgers[-1]}"
        )
    return replace(record, state_ledgers=(*kept, opened))


def _room_in(writer: LedgerWriterHandle, opened_s: float) -> Room:
    """A state ledger is never full. It grows until a snapshot replaces it."""
    return Room()
