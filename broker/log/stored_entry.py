"""A parsed entry of a topic's log."""

from __future__ import annotations

from ledger.position import Position
from magnetar.entry import FORMAT_VERSION, Flag, batch_flags, parse_header, parse_prefix
from magnetar.entry.prefix import batch_version
from magnetar.errors import CorruptRecord, InvalidFrame
from magnetar.ids import EntryId, LedgerId


class StoredEntry:
    """An entry's position, bytes and ordinals (message numbers). All subscriptions share one
    instance.
    """

    __slots__ = ("append_time_ms", "body", "count", "entry_id", "first_ordinal", "ledger_id")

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

    @property
    def position(self) -> Position:
        return Position(LedgerId(self.ledger_id), EntryId(self.entry_id))

    @property
    def end_ordinal(self) -> int:
        """The ordinal after the entry's last message."""
        return self.first_ordinal + self.count

    @property
    def expires(self) -> bool:
        """Whether any message of the entry has its own time to live."""
        return bool(batch_flags(self.body) & Flag.EXPIRES)

    @property
    def is_extended(self) -> bool:
        """Whether the batch has version 2."""
        return batch_version(self.body) != FORMAT_VERSION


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
