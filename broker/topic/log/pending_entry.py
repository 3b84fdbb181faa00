"""An entry of a topic's log that has its ordinals, but no position yet."""

from typing import Protocol, cast

from ledger.append import Append, OnAppendedMany
from magnetar.runtime.network import Buffer


class PendingEntry(Append, Protocol):
    """The log puts its prefix before the batch in `body`, and sets the last three fields."""

    count: int
    is_plain: bool
    """True if `StoredEntry.is_plain` is known to hold."""
    first_ordinal: int
    append_time_ms: int
    size_bytes: int


class OwnEntry:
    """A `PendingEntry` that no producer waits for: a peer's batch, or delayed messages when due."""

    __slots__ = (
        "append_time_ms",
        "body",
        "count",
        "first_ordinal",
        "is_plain",
        "on_done",
        "size_bytes",
    )
    append_time_ms: int
    first_ordinal: int
    size_bytes: int

    def __init__(self, batch: Buffer, count: int, on_done: OnAppendedMany) -> None:
        self.body = cast("bytes", batch)
        self.count = count
        self.is_plain = False
        self.on_done = on_done
