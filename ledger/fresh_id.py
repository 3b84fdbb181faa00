"""Allocates ids for new ledgers, and makes sure that the ids are not in use on bookies (R1).

A metadata store that was restored from a backup would hand out used ids again. Bookies detect a
restore and advance the id counter, but that may take a second. A restore always interrupts the
connection to the store. So the first id after each reconnect is used only if the bookies have no
ledger with that id.

If the bookies were restored too, no server can notice. A client could then acknowledge a new
message by the id of an old one, so the ids of a broker's ledgers also follow the clock.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ledger.bookie_client import BookieClient
from ledger.wire import NEGATIVES, ReadLacRequest, Status
from magnetar.errors import ConnectionLoss, MetadataError, NotEnoughBookies
from magnetar.ids import BookieId, LedgerId
from magnetar.runtime.clock import Clock
from metadata.ledgers import LedgerRepository
from metadata.restorations import (
    FIRST_CLOCK_ID,
    IDS_PER_MS,
    RECENT_IDS_S,
    Restorations,
    RestorationsRecord,
)
from metadata.store import SessionState

_MAX_ATTEMPTS: Final = 10
RESERVED_S: Final = RECENT_IDS_S / 2
"""How long an id waits for its use. A restore would not keep a ledger with an older one (R19)."""


class ReservedId(NamedTuple):
    """A ledger id that was allocated in advance.

    It becomes invalid if the connection to the metadata store is interrupted. The metadata may have
    been restored from a backup meanwhile, and could then hand out the same id again.
    """

    ledger_id: LedgerId
    connection: int
    expires_s: float


class FreshIds:
    """Allocates ledger ids and verifies with the bookies that they are unused.

    With `follows_clock`, each connection to the store advances the id counter to the current time.
    """

    def __init__(
        self,
        ledgers: LedgerRepository,
        client: BookieClient,
        clock: Clock,
        *,
        follows_clock: bool = False,
    ) -> None:
        self._follows_clock = follows_clock
        self._lowest = 0
        self._ledgers = ledgers
        self._restorations = Restorations(ledgers.store)
        self._client = client
        self._clock = clock
        self._verified = False
        self.connection = 0
        self._known = RestorationsRecord()
        self._known_in = -1
        ledgers.store.on_session(self._session_changed)

    def _session_changed(self, _: SessionState) -> None:
        self._verified = False
        self.connection += 1

    @property
    def restored_below(self) -> LedgerId:
        """The first id after the latest restore, as of the last allocation or `refresh`."""
        return self._known.end

    async def restorations(self) -> RestorationsRecord:
        """Return the restores as they were last read since the store was connected."""
        return self._known if self._known_in == self.connection else await self._read()

    async def refresh(self) -> None:
        """Read the restores again, if the store responds."""
        with suppress(MetadataError):
            await self._read()

    async def _read(self) -> RestorationsRecord:
        connection = self.connection
        found = await self._restorations.read_shared()
        if connection != self._known_in or found.end > self._known.end:
            self._known, self._known_in = found, connection
        return found

    async def allocate(self, ensemble: Sequence[BookieId], ack_quorum: int) -> LedgerId:
        """Return an unused ledger id.

        Raises ConnectionLoss, SessionExpired, or NotEnoughBookies if no bookie of the ensemble
        responds.
        """
        for _ in range(_MAX_ATTEMPTS):
            ledger_id = await self._ledgers.allocate()
            if not self._verified and await self._is_seen(ledger_id, ensemble, ack_quorum):
                end = LedgerId(ledger_id + 1)
                await self._restorations.note(ledger_id, end, self._clock.wall_ms())
                continue
            # Not before the check above, which needs the counter of restored metadata.
            if not self._verified and (self._follows_clock or ledger_id >= FIRST_CLOCK_ID):
                self._lowest = self._clock.wall_ms() * IDS_PER_MS
            self._verified = True
            if ledger_id < self._lowest:
                await self._ledgers.skip_to(LedgerId(self._lowest))
                continue
            if not (await self._read()).may_lack(ledger_id):
                return ledger_id
        raise ConnectionLoss(
            "the metadata store repeatedly returned ids of ledgers that already exist"
        )

    async def _is_seen(
        self, ledger_id: LedgerId, ensemble: Sequence[BookieId], ack_quorum: int
    ) -> bool:
        """Return whether any bookie of the ensemble reports that it has the ledger.

        This stops waiting once `ack_quorum` bookies have reported the ledger as absent. Raises
        NotEnoughBookies if no bookie responds.
        """
        request = ReadLacRequest(ledger_id)
        requests = [
            asyncio.ensure_future(self._client.read_lac(bookie, request)) for bookie in ensemble
        ]
        negatives = 0
        try:
            for response in asyncio.as_completed(requests):
                status = (await response).status
                if status is Status.OK:
                    return True
                negatives += status in NEGATIVES
                if negatives >= ack_quorum:
                    return False
        finally:
            for task in requests:
                task.cancel()
        if not negatives:
            raise NotEnoughBookies(f"none of the bookies {', '.join(ensemble)} responded")
        return False
