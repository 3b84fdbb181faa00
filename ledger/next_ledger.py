"""Creates a busy chain's next ledger while the open one is still written (M3).

The ledger has only its record. It gets no writer and is not listed until the chain takes it, so it
can be deleted at any time. If its broker dies first, it is an empty orphan (R21).
"""

import asyncio
from contextlib import suppress
from typing import Final, NamedTuple

from ledger.driver import CreatedLedger, LedgerStore
from ledger.quorum import Quorums
from magnetar.concurrency.shielded import shield
from magnetar.errors import MagnetarError
from metadata.restorations import RECENT_IDS_S

KEPT_S: Final = RECENT_IDS_S / 3
"""How long the ledger waits for its use. After a restore, an older one could not be adopted."""


class LedgerPlan(NamedTuple):
    """What the chain wants of a ledger. One that was created for another plan is not used."""

    quorums: Quorums
    properties: tuple[tuple[str, str], ...]
    stripe_entries: int
    writable_bookies: int


class NextLedger:
    """One ledger that is created early, and then taken or deleted. No method raises an error."""

    def __init__(self, ledgers: LedgerStore, plan: LedgerPlan) -> None:
        self._ledgers = ledgers
        self._plan = plan
        self._created: CreatedLedger | None = None
        self._has_tried = asyncio.Event()
        self._is_decided = asyncio.Event()
        self._task = asyncio.create_task(self._run(), name="next ledger")

    @property
    def has_ended(self) -> bool:
        return self._task.done()

    async def take(self, plan: LedgerPlan) -> CreatedLedger | None:
        """Wait for the creation. Return the ledger if it is still usable, or else discard it."""
        if plan == self._plan:
            await self._has_tried.wait()
        created = self._created
        self.discard()
        if created is None or plan != self._plan or not self._ledgers.is_usable(created):
            return None
        self._created = None
        return created

    def discard(self) -> None:
        """Begin to delete the ledger, unless it was taken."""
        self._is_decided.set()

    async def wait_until_ended(self) -> None:
        await shield(self._task)

    async def _run(self) -> None:
        plan = self._plan
        # The chain reports a failure when it creates the ledger itself.
        try:
            with suppress(MagnetarError):
                self._created = await self._ledgers.create_record(
                    plan.quorums, plan.properties, stripe_entries=plan.stripe_entries
                )
        finally:
            self._has_tried.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(KEPT_S):
                await self._is_decided.wait()
        unused, self._created = self._created, None
        if unused is not None:
            with suppress(MagnetarError):
                await self._ledgers.delete_unused(unused)
