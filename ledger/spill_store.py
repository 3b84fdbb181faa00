"""Stores messages that do not fit into a broker's memory, in ledgers that end with the broker.

A ledger is listed under the broker's incarnation before it is created. Any broker deletes the
ledgers of an incarnation that is no longer registered (Q8).
"""

import asyncio
import logging
from collections.abc import Iterable
from typing import Final

from ledger.driver import LedgerStore, ReadHandle
from ledger.quorum import Quorums
from ledger.run_writer import SequentialWriter
from magnetar.errors import BacklogQuotaExceeded, MagnetarError
from magnetar.ids import EntryId, LedgerId
from magnetar.runtime.clock import yield_to_loop
from metadata.brokers import BrokerRepository
from metadata.spilled_ledgers import SpilledLedgers
from metadata.store import MetadataStore

MAX_LEDGERS: Final = 50_000
"""The most that a broker has, so that their list fits into one response of the metadata store."""
ENTRIES_PER_TURN: Final = 256
RETRY_S: Final = 1.0

_log = logging.getLogger(__name__)


class SpilledLedger:
    """A closed ledger that `SpillStore.write` has written."""

    def __init__(self, ledgers: LedgerStore, ledger_id: LedgerId) -> None:
        self._ledgers = ledgers
        self.ledger_id = ledger_id
        self._reader: ReadHandle | None = None

    async def read(self, first: int, max_entries: int, max_bytes: int) -> list[bytes]:
        """Return at least one entry. Raises the errors of `ReadHandle.read`."""
        self._reader = self._reader or await self._ledgers.open(self.ledger_id)
        return [one.body for one in await self._reader.read(EntryId(first), max_entries, max_bytes)]


class SpillStore:
    """Writes and deletes a broker's spilled ledgers. `run` does the deleting."""

    def __init__(self, store: MetadataStore, ledgers: LedgerStore) -> None:
        self._listed = SpilledLedgers(store)
        self._brokers = BrokerRepository(store)
        self._ledgers = ledgers
        self._own: dict[LedgerId, str] = {}
        """The incarnation under which each ledger of this broker is listed."""
        self._doomed: dict[LedgerId, None] = {}
        self._is_due = asyncio.Event()
        self.has_spilled = False

    def refusal(self) -> BacklogQuotaExceeded | None:
        """Return why nothing may be spilled now, or None."""
        if len(self._own) < MAX_LEDGERS:
            return None
        return BacklogQuotaExceeded(
            "the queue's memory is full (settings memory_topic_bytes and memory_bytes), and it"
            f" cannot spill to the bookies, because the broker has already spilled {MAX_LEDGERS:,}"
            " ledgers; consume it faster, or use a durable queue"
        )

    async def write(
        self, incarnation: str, quorums: Quorums, entries: Iterable[bytes]
    ) -> SpilledLedger:
        """Store entries in a new ledger. Raises LedgerError or MetadataError."""
        reserved = await self._ledgers.reserve_id(quorums)
        ledger_id, writer = reserved.ledger_id, None
        try:
            await self._list(incarnation, ledger_id)
            writer = SequentialWriter(await self._ledgers.create(quorums, reserved=reserved))
            if writer.ledger_id != ledger_id:  # a reconnect has voided the reservation
                self.delete_soon(ledger_id)
                await self._list(incarnation, ledger_id := writer.ledger_id)
            for number, body in enumerate(entries, 1):
                await writer.write(body)
                if number % ENTRIES_PER_TURN == 0:
                    await yield_to_loop()
            await writer.close()
        except BaseException:
            if writer is not None:
                writer.abandon("the spill has failed or was cancelled")
            self.delete_soon(ledger_id)
            raise
        return SpilledLedger(self._ledgers, ledger_id)

    async def _list(self, incarnation: str, ledger_id: LedgerId) -> None:
        self._own[ledger_id], self.has_spilled = incarnation, True
        await self._listed.add(incarnation, ledger_id)

    def delete_soon(self, ledger_id: LedgerId) -> None:
        """Have `run` delete one of this broker's ledgers."""
        self._doomed[ledger_id] = None
        self._is_due.set()

    def brokers_changed(self) -> None:
        """Have `run` look for the ledgers of brokers that have ended."""
        self._is_due.set()

    async def run(self) -> None:
        """Call `clean_up` now and after each change, until cancelled."""
        while True:
            self._is_due.clear()
            if await self.clean_up():
                await self._is_due.wait()
            else:
                await self._ledgers.clock.sleep(RETRY_S)

    async def clean_up(self) -> bool:
        """Delete the ledgers that are no longer needed. Return False if that has to be repeated."""
        try:
            for ledger_id in [*self._doomed]:
                await self._delete(self._own[ledger_id], ledger_id)
                del self._own[ledger_id], self._doomed[ledger_id]
            await self._delete_abandoned()
        except MagnetarError as error:
            _log.info("cannot delete the spilled ledgers yet: %s", error)
            return False
        return True

    async def _delete_abandoned(self) -> None:
        if incarnations := await self._listed.incarnations():
            # Read afterwards and uncached: a broker that has just joined must not count as ended.
            alive = {one.incarnation for one in await self._brokers.list()}
            for incarnation in incarnations:
                if incarnation not in alive:
                    for ledger_id in await self._listed.of(incarnation):
                        await self._delete(incarnation, ledger_id)
                    await self._listed.forget(incarnation)

    async def _delete(self, incarnation: str, ledger_id: LedgerId) -> None:
        await self._ledgers.delete(ledger_id)
        await self._listed.remove(incarnation, ledger_id)
