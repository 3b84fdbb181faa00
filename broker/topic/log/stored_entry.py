"""A parsed entry of a topic's log."""

from broker.api.requests import EntryKey
from ledger.position import Position
from magnetar.entry import (
    FORMAT_VERSION,
    Attribute,
    EntryView,
    Flag,
    WireProtocol,
    batch_flags,
    indexes_of,
    parse_header,
    parse_prefix,
    pulsar,
)
from magnetar.entry.foreign import foreign_batch_of, max_timestamp_ms
from magnetar.entry.prefix import batch_version
from magnetar.errors import CorruptRecord, InvalidFrame
from magnetar.ids import EntryId, LedgerId
from magnetar.receiving.picked_view import PickedView
from metadata.offloads import EntrySummary

_PULSAR = int(WireProtocol.PULSAR)
_EXPIRES = int(Flag.EXPIRES)


class StoredEntry:
    """An entry's position, bytes and ordinals (message numbers). All subscriptions share one
    instance.
    """

    __slots__ = (
        "append_time_ms",
        "body",
        "count",
        "entry_id",
        "first_ordinal",
        "is_known_plain",
        "ledger_id",
    )

    is_compacted = False
    """Whether this is a `CompactedEntry`. Only such entries set the following fields."""
    picked = 0
    """A bitmap of the messages that `body` still has, or 0 if it has all."""
    removed = 0
    """A bitmap of the messages that must not be delivered. `AbortedEntry` and `ErasedEntry` set it
    too.
    """

    unselected = 0
    """A bitmap of the messages that are delivered at another time, because of their priority."""
    priority = 0
    """The priority of the other messages."""

    def __init__(
        self,
        ledger_id: int,
        entry_id: int,
        first_ordinal: int,
        count: int,
        append_time_ms: int,
        body: bytes,
    ) -> None:
        self.ledger_id = ledger_id
        self.entry_id = entry_id
        self.first_ordinal = first_ordinal
        self.count = count
        self.append_time_ms = append_time_ms
        self.body = body
        self.is_known_plain = False
        """Whether the producer's handler has found out that `is_plain` is true."""

    def is_plain(self) -> bool:
        """Return whether all its messages are delivered as stored, and none expires by itself.

        A chunk is not plain, and neither is an encrypted batch.
        """
        is_whole = type(self) is StoredEntry and not batch_flags(self.body) & _EXPIRES
        return is_whole and not (self.count == 1 and self._may_be_opaque())

    def _may_be_opaque(self) -> bool:
        if not self.is_extended:
            return False
        try:
            if (foreign := foreign_batch_of(self.body)) is None:
                return bool(parse_header(parse_prefix(self.body)[1]).flags & Flag.ENVELOPES)
            protocol, _, batch = foreign
            return protocol == _PULSAR and pulsar.is_opaque(pulsar.split(memoryview(batch))[0])
        except InvalidFrame:
            return True

    @property
    def key(self) -> EntryKey:
        return self.ledger_id, self.entry_id

    @property
    def position(self) -> Position:
        return Position(LedgerId(self.ledger_id), EntryId(self.entry_id))

    @property
    def end_ordinal(self) -> int:
        """The ordinal after the entry's last message."""
        return self.first_ordinal + self.count

    @property
    def present(self) -> int:
        """A bitmap of the messages that are not `removed`."""
        return ((1 << self.count) - 1) & ~self.removed

    def view(self, *, verify: bool = False) -> EntryView:
        """Return the messages by their original batch indexes. Raises InvalidFrame."""
        batch = parse_prefix(self.body)[1]
        if self.picked:
            return PickedView(batch, self.picked.to_bytes((self.count + 7) // 8, "little"))
        return EntryView(batch, verify=verify)

    def has_encrypted_message(self, index: int) -> bool:
        """Return whether this is an encrypted batch in which Pulsar's clients find this index."""
        if self.count > 1 or index < 1 or self.removed:
            return False
        view = self.view()
        if not view.attributes(0) & Attribute.OPAQUE:
            return False
        envelope = view.envelope(0, WireProtocol.PULSAR)
        return envelope is not None and index < pulsar.parse_metadata(envelope).messages

    def retained_from_ms(self, max_ahead_ms: int, deleted_below: int) -> int:
        """Return the append time, or a later timestamp that the producer chose, within a limit.

        Messages below the ordinal `deleted_below` do not count.
        """
        if not max_ahead_ms:
            return self.append_time_ms
        batch, deleted = parse_prefix(self.body)[1], max(deleted_below - self.first_ordinal, 0)
        time_ms = max_timestamp_ms(batch, parse_header(batch)) or 0
        if self.picked or (deleted and time_ms > self.append_time_ms):
            indexes = (at for at in indexes_of(self.present) if at >= deleted)
            time_ms = max(map(self.view().timestamp_ms, indexes), default=0)
        return min(max(time_ms, self.append_time_ms), self.append_time_ms + max_ahead_ms)

    @property
    def expires(self) -> bool:
        """Whether any message of the entry has its own time to live."""
        return bool(batch_flags(self.body) & _EXPIRES)

    @property
    def is_extended(self) -> bool:
        """Whether the batch has version 2."""
        return batch_version(self.body) != FORMAT_VERSION


class AbortedEntry(StoredEntry):
    """An entry of an aborted transaction. `original` is for the readers of uncommitted messages."""

    __slots__ = ("original", "removed")

    def __init__(self, entry: StoredEntry) -> None:
        super().__init__(
            entry.ledger_id,
            entry.entry_id,
            entry.first_ordinal,
            entry.count,
            entry.append_time_ms,
            entry.body,
        )
        self.removed = (1 << entry.count) - 1
        self.original = entry


class ErasedEntry(StoredEntry):
    """An entry of the log, some of whose messages compaction has removed for all readers (C6)."""

    __slots__ = ("removed",)

    def __init__(self, entry: StoredEntry, removed: int) -> None:
        super().__init__(
            entry.ledger_id,
            entry.entry_id,
            entry.first_ordinal,
            entry.count,
            entry.append_time_ms,
            entry.body,
        )
        self.removed = removed


def summary_of(body: bytes) -> EntrySummary:
    """Return what a search needs to know about an entry. Raises InvalidFrame."""
    prefix, batch = parse_prefix(body)
    return EntrySummary(prefix.first_ordinal, parse_header(batch).count, prefix.append_time_ms)


def without_body(ledger_id: int, entry_id: int, summary: EntrySummary) -> StoredEntry:
    """Return an entry that is only good for a search."""
    return StoredEntry(ledger_id, entry_id, *summary, b"")


def parse_stored(position: Position, body: bytes) -> StoredEntry:
    """Parse an entry read from the log. Raises CorruptRecord if it cannot be decoded."""
    try:
        prefix, batch = parse_prefix(body)
        header = parse_header(batch)
    except InvalidFrame as error:
        raise CorruptRecord(f"entry {position} cannot be decoded: {error}") from error
    return StoredEntry(
        position.ledger_id,
        position.entry_id,
        prefix.first_ordinal,
        header.count,
        prefix.append_time_ms,
        body,
    )
