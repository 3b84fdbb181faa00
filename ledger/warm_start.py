"""What a topic's next owner does before a hand-off, so that producers need not wait for it (M16).

It fences nothing and creates nothing, so it can be dropped at any time.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from ledger.driver import LedgerStore
from ledger.fresh_id import ReservedId
from ledger.log_positions import UNKNOWN_ENTRIES
from ledger.quorum import Quorums
from ledger.state_log import ReadAhead, StateLog
from ledger.topic_record import Grant
from metadata.topics import TopicRecord


@dataclass(slots=True)
class WarmStart:
    """For one `ManagedLog.open` only, since no epoch or ledger id may be used twice."""

    grant: Grant | None = None
    state: ReadAhead = field(default_factory=dict)
    ledger_id: ReservedId | None = None
    being_written: bool = False

    async def prepare(self, record: TopicRecord, ledgers: LedgerStore, quorums: Quorums) -> None:
        """If this is cancelled, what it did so far can be used. Raises NotEnoughBookies, and the
        errors of reading."""
        self.being_written = bool(record.ledgers) and record.ledgers[-1].entries == UNKNOWN_ENTRIES
        self.ledger_id = await ledgers.reserve_id(quorums)
        await StateLog.read_ahead(record.state_ledgers, ledgers, self.state)
