"""What is appended to the bookie's log, and its stages."""

from collections.abc import Iterator
from itertools import pairwise

from bookie.record import RECORD_HEADER_BYTES, FileId, RecordHeader, RecordKind
from ledger.entry_group import entry_offsets
from ledger.wire import LedgerEntry, OnStatus, entry_digest
from magnetar.errors import CorruptRecord
from magnetar.ids import EntryId, LedgerId

_NO_LEDGER = LedgerId(0)


class LogItem:
    """One record or a batch of records. Its commit sets `file_id` and `offset`."""

    __slots__ = ("count", "file_id", "is_message", "offset", "size_bytes", "stage", "waiters")
    count: int
    """The number of entries."""
    record_count: int
    size_bytes: int
    """The size with headers when it was created. Only a FILES record changes later."""
    stage: int
    is_message: bool
    """Whether it holds producers' messages.

    On a full disk, these are dropped first. Other bookies may store the messages, or the broker can
    send them again later.
    """
    waiters: list[OnStatus]
    """The callbacks for the outcome, which can be added while the stage is PENDING.

    They receive OK if it is durable, READ_ONLY if it is certainly not stored, and UNKNOWN if the
    log failed.
    """
    file_id: FileId
    offset: int


class LogRecord(LogItem):
    """A record that the bookie has made or read. With several entries, its body is a group."""

    __slots__ = ("body", "digest", "entry_id", "kind", "last_add_confirmed", "ledger_id")
    record_count = 1

    def __init__(
        self,
        kind: int,
        ledger_id: LedgerId,
        entry_id: EntryId,
        last_add_confirmed: EntryId,
        digest: int,
        body: bytes,
        count: int = 1,
    ) -> None:
        self.kind = kind
        self.ledger_id = ledger_id
        self.entry_id = entry_id
        self.last_add_confirmed = last_add_confirmed
        self.digest = digest
        self.body = body
        self.count = count
        self.size_bytes = RECORD_HEADER_BYTES + len(body)
        self.stage = PENDING
        self.is_message = False
        self.waiters = []

    @classmethod
    def copy_of(cls, header: RecordHeader, body: bytes) -> LogRecord:
        """Create a record with the content of one that was read from a file."""
        ids = header.ledger_id, header.entry_id, header.last_add_confirmed
        return cls(header.kind, *ids, header.digest, body, header.more_entries + 1)

    @property
    def entry_ids(self) -> range:
        """The ids of the entries in an ADD record."""
        return range(self.entry_id, self.entry_id + self.count)

    def entries(self, first: EntryId) -> Iterator[LedgerEntry]:
        """Yield the entries of an ADD record from this id on.

        A group's entries get new digests, so it is verified first. Raises CorruptRecord.
        """
        ledger_id, confirmed, body = self.ledger_id, self.last_add_confirmed, self.body
        require_entry(self, ledger_id, first)
        if self.count == 1:
            yield LedgerEntry(self.entry_id, confirmed, body, self.digest)
            return
        offsets = self.group_offsets()[first - self.entry_id :]
        for number, (start, end) in enumerate(pairwise(offsets), first):
            entry_id, entry = EntryId(number), body[start:end]
            digest = entry_digest(ledger_id, entry_id, confirmed, entry)
            yield LedgerEntry(entry_id, confirmed, entry, digest)

    def group_offsets(self) -> list[int]:
        """Verify a group, and return its `entry_offsets`. Raises CorruptRecord."""
        ids = self.ledger_id, self.entry_id, self.last_add_confirmed
        if self.digest != entry_digest(*ids, self.body, self.count):
            raise CorruptRecord(f"the group of entry {self.entry_id} is damaged in memory")
        return entry_offsets(self.body, self.count)

    @classmethod
    def control(cls, kind: RecordKind, body: bytes, ledger_id: LedgerId = _NO_LEDGER) -> LogRecord:
        """Create a control record, which is any record other than an entry."""
        no_entry = EntryId(-1)
        digest = entry_digest(ledger_id, no_entry, no_entry, body)
        return cls(kind, ledger_id, no_entry, no_entry, digest, body)


PENDING, LOGGED, INDEXED, DROPPED = range(4)
"""The stages of a record: accepted, durable, durable and indexed, and permanently not stored."""


def require_entry(record: LogRecord | RecordHeader, ledger_id: LedgerId, entry_id: int) -> None:
    """Raise CorruptRecord unless a record that the index points to contains this entry."""
    if record.ledger_id != ledger_id or entry_id not in record.entry_ids:
        raise CorruptRecord(f"the index points to the wrong record for entry {entry_id}")
