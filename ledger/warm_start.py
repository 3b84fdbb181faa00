"""Prepares a broker to take over a topic, so that producers wait less (M1, M16).

The preparation fences nothing and creates no ledger, so it can be discarded at any time.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Final

from ledger.driver import LedgerStore
from ledger.fresh_id import ReservedId
from ledger.log_positions import UNKNOWN_ENTRIES
from ledger.quorum import Quorums
from ledger.state_log import ReadAhead, StateLog
from ledger.topic_record import Grant
from magnetar.errors import MagnetarError
from metadata.topics import TopicRecord

MAX_RESERVING_S: Final = 0.5
"""How long an opened log waits for its id, whose check may wait for a dead bookie."""


@dataclass(slots=True)
class WarmStart:
    """Data that a topic's next owner fetches in advance, so that it can open the log sooner.

    Pass each instance to `ManagedLog.open` only once. An instance may hold an ownership epoch and a
    reserved ledger id, and neither may be used twice.
    """

    grant: Grant | None = None
    state: ReadAhead = field(default_factory=dict)
    ledger_id: ReservedId | None = None
    being_written: bool = False

    async def prepare(self, record: TopicRecord, ledgers: LedgerStore, quorums: Quorums) -> None:
        """Reserve a ledger id, and read the topic's state ledgers in advance.

        If the call is cancelled, the data fetched so far is still usable. Raises NotEnoughBookies,
        MetadataError, LedgerNotFound or EntryUnknown.
        """
        self.being_written = bool(record.ledgers) and record.ledgers[-1].entries == UNKNOWN_ENTRIES
        self.ledger_id = await ledgers.reserve_id(quorums)
        await StateLog.read_ahead(record.state_ledgers, ledgers, self.state)

    @asynccontextmanager
    async def reserving_id(self, ledgers: LedgerStore, quorums: Quorums) -> AsyncIterator[None]:
        """Try to reserve a ledger id while the block opens the log."""

        async def reserve() -> None:
            with suppress(MagnetarError):  # the first append allocates one, and reports the error
                self.ledger_id = await ledgers.reserve_id(quorums)

        reserving = asyncio.create_task(reserve(), name="ledger id")
        try:
            yield
            await asyncio.wait([reserving], timeout=MAX_RESERVING_S)
        finally:
            reserving.cancel()
