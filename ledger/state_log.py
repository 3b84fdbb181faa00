"""The log of a topic's state, such as consumers' acknowledgements.

The topic's metadata lists the log's ledgers. A new owner replays the last snapshot in them, and the
records after it (M20). To free space, a snapshot is sometimes written to a new ledger. Only when it
is complete does that ledger replace the old ones in the list. So after a crash at any moment,
either the old ledgers or the snapshot are in effect (M4).
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from ledger.append import OnAppended
from ledger.chain import EndedLedger, LedgerChain, Rollover
from ledger.doomed_ledgers import delete_doomed, with_doomed
from ledger.driver import BeforeRetry, LedgerStore, ReadHandle
from ledger.quorum import Quorums
from ledger.state_snapshot import BYTES_PER_RECORD, Snapshot, encode_snapshot, replay_cost
from ledger.state_tail import StateTail, joined, read_tail
from ledger.topic_record import OwnedTopic
from magnetar.errors import EntryNotFound, LedgerError, LedgerFenced
from magnetar.ids import LedgerId
from metadata.ledgers import STATE_PROPERTIES, LedgerState
from metadata.topics import TopicRecord

ReadAhead = dict[LedgerId, StateTail]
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
        recovered: StateTail,
        on_fenced: Callable[[LedgerError], None],
    ) -> None:
        self._owned = owned
        self._ledgers = ledgers
        self._recovered = recovered.records
        self._chain = LedgerChain(
            name=f"state of {owned.record.name}",
            ledgers=ledgers,
            quorums=quorums,
            recorder=self,
            rollover=Rollover(),  # it grows until a snapshot replaces it
            on_fenced=on_fenced,
            properties=STATE_PROPERTIES,
        )
        self.size_bytes = recovered.size_bytes
        """The size of all entries in the state ledgers."""
        self.replay_cost = replay_cost(recovered.records)
        """The work of the next owner's replay, in bytes."""
        self.recovered_snapshot_cost = recovered.snapshot_cost or 0

    @classmethod
    async def recover(
        cls,
        state_ledgers: Sequence[LedgerId],
        ledgers: LedgerStore,
        read: ReadAhead,
        before_retry: BeforeRetry | None = None,
    ) -> StateTail:
        """Recover a topic's state ledgers, and return the records to replay.

        `read` holds the records that `read_ahead` has already fetched, which are not read again.
        Raises RecoveryAborted or EntryUnknown.
        """
        readers = await asyncio.gather(
            *(ledgers.recover(one, before_retry) for one in state_ledgers)
        )
        by_id = dict(zip(state_ledgers, readers, strict=True))
        return await _since_snapshot(
            state_ledgers, lambda ledger_id: _read_remaining(by_id[ledger_id], read)
        )

    @classmethod
    async def read_ahead(
        cls, state_ledgers: Sequence[LedgerId], ledgers: LedgerStore, read: ReadAhead
    ) -> None:
        """Read a topic's confirmed state records in advance, without fencing their writer (R15).

        The records are added to the `read` dictionary. Raises LedgerNotFound or EntryUnknown.
        """

        async def tail_of(ledger_id: LedgerId) -> StateTail:
            return await _read_remaining(await ledgers.open(ledger_id), read)

        await _since_snapshot(state_ledgers, tail_of)

    @classmethod
    async def preview(cls, state_ledgers: Sequence[LedgerId], ledgers: LedgerStore) -> list[bytes]:
        """Return the records that a recovery would probably find, without fencing their writer.

        They include all confirmed ones, and maybe others, so they are only for reports (R15).
        Raises LedgerNotFound or EntryUnknown.
        """

        async def tail_of(ledger_id: LedgerId) -> StateTail:
            reader = await ledgers.open(ledger_id)
            tail = await read_tail(reader)
            if reader.metadata.state is not LedgerState.CLOSED:
                with suppress(EntryNotFound):  # nothing after a missing entry was confirmed
                    await tail.catch_up(await ledgers.preview(ledger_id))
            return tail

        return (await _since_snapshot(state_ledgers, tail_of)).records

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

    def share_reserved_ids(self, other: LedgerChain) -> None:
        """Use the other chain's reserved id, if the first state ledger is needed before it."""
        self._chain.reserved_ids = other.reserved_ids

    def append(self, record: bytes, on_done: OnAppended) -> None:
        """Append a record. `on_done` is called as in `ManagedLog.append`."""
        self.size_bytes += len(record)
        self.replay_cost += len(record) + BYTES_PER_RECORD
        self._chain.append(record, on_done)

    def append_snapshot(self, records: Sequence[bytes]) -> None:
        """Append one entry that replaces everything before it. Do not call it during `compact`.

        Nothing waits for it: the earlier records stay in effect until it is stored.
        """
        entry = encode_snapshot(Snapshot(records, earlier_bytes=self.size_bytes))
        self.size_bytes += len(entry)
        self.replay_cost = replay_cost(records)
        self._chain.append(entry, lambda _result: None)

    async def compact(self, snapshot_records: Sequence[bytes]) -> None:
        """Replace everything appended before this call with the snapshot.

        Later appends follow the snapshot. Raises LedgerFenced, LedgerClosed or ConnectionLoss.
        """
        freed_bytes = self.size_bytes - sum(map(len, snapshot_records))
        saved_cost = self.replay_cost - replay_cost(snapshot_records)
        await self._chain.replace_with_snapshot([*snapshot_records])
        self.size_bytes -= freed_bytes
        self.replay_cost -= saved_cost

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


async def _since_snapshot(
    state_ledgers: Sequence[LedgerId], tail_of: Callable[[LedgerId], Awaitable[StateTail]]
) -> StateTail:
    """Read the ledgers from the newest, until one has a snapshot."""
    tails: list[StateTail] = []
    for ledger_id in reversed(state_ledgers):
        tails.append(await tail_of(ledger_id))
        if tails[-1].snapshot_cost is not None:
            break
    return joined(tails)


async def _read_remaining(reader: ReadHandle, read: ReadAhead) -> StateTail:
    if reader.ledger_id in read:
        await read[reader.ledger_id].catch_up(reader)
    else:
        read[reader.ledger_id] = await read_tail(reader)
    return read[reader.ledger_id]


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
