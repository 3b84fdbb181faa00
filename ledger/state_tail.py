"""Reads the end of a state ledger: its last snapshot, and the records after it (M20)."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from ledger.driver import ReadHandle
from ledger.state_snapshot import PREFIX, decode_snapshot, replay_cost
from magnetar.ids import EntryId

FIRST_READ_ENTRIES: Final = 32
USUAL_READ_ENTRIES: Final = 128
MAX_READ_ENTRIES: Final = 2_048
READ_BYTES: Final = 1 << 20


@dataclass(slots=True)
class StateTail:
    """The records to replay, of one state ledger or of all."""

    records: list[bytes] = field(default_factory=list)
    size_bytes: int = 0
    """The size of the entries, including those that the snapshot has replaced."""
    snapshot_cost: int | None = None
    """The `replay_cost` of the snapshot with which the records begin, if there is one."""
    next_entry: int = 0

    def add(self, entries: Sequence[bytes]) -> None:
        for entry in entries:
            if entry[: len(PREFIX)] == PREFIX:
                snapshot = decode_snapshot(entry)
                self.records = [*snapshot.records]
                self.size_bytes = snapshot.earlier_bytes
                self.snapshot_cost = replay_cost(snapshot.records)
            else:
                self.records.append(entry)
            self.size_bytes += len(entry)
        self.next_entry += len(entries)

    async def catch_up(self, reader: ReadHandle) -> None:
        """Add the entries that follow. After an error, those that were read are kept."""
        while self.next_entry <= reader.last_entry:
            entries = await reader.read(EntryId(self.next_entry), MAX_READ_ENTRIES, READ_BYTES)
            self.add([entry.body for entry in entries])


def joined(tails: Sequence[StateTail]) -> StateTail:
    """Join consecutive tails, given from the newest. Only the oldest may have a snapshot."""
    whole = StateTail()
    for tail in reversed(tails):
        whole.records += tail.records
        whole.size_bytes += tail.size_bytes
    if tails:
        whole.snapshot_cost = tails[-1].snapshot_cost
        whole.next_entry = tails[0].next_entry
    return whole


async def read_tail(reader: ReadHandle) -> StateTail:
    """Read backwards, in ranges that go only a little beyond the last snapshot."""
    parts: list[StateTail] = []
    end = reader.last_entry + 1
    count = FIRST_READ_ENTRIES
    while end > 0:
        first = max(end - count, 0)
        part = StateTail(next_entry=first)
        parts.append(part)
        while part.next_entry < end:
            entries = await reader.read(EntryId(part.next_entry), end - part.next_entry, READ_BYTES)
            part.add([entry.body for entry in entries])
        if part.snapshot_cost is not None:
            break
        wanted = max(USUAL_READ_ENTRIES, (reader.last_entry - first) // 4)
        fitting = 1 + count * READ_BYTES // (1 + part.size_bytes)
        count = min(wanted, fitting, MAX_READ_ENTRIES)
        end = first
    return joined(parts)
