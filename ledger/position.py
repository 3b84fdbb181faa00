"""The position of an entry in a topic's log."""

from dataclasses import dataclass
from typing import Final, override

from magnetar.ids import EntryId, LedgerId


@dataclass(frozen=True, order=True, slots=True)
class Position:
    """A ledger id and an entry id. The positions of one log are totally ordered."""

    ledger_id: LedgerId
    entry_id: EntryId

    @override
    def __str__(self) -> str:
        return f"{self.ledger_id}:{self.entry_id}"


BEFORE_FIRST: Final = Position(LedgerId(-1), EntryId(-1))
"""A position before every entry of every log."""
