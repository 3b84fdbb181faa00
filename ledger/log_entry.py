"""The type of the entries that a log returns."""

from dataclasses import dataclass

from ledger.position import Position


@dataclass(frozen=True, slots=True)
class LogEntry:
    """A confirmed entry of a log, with its position."""

    position: Position
    body: bytes
