"""Runs the state machine of `ledger.recovery` with asyncio."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial

from ledger.bookie_client import BookieClient
from ledger.health import BookieHealth
from ledger.ledger_record import Conflict, LedgerRecords
from ledger.placement import Placement
from ledger.recovery import Aborted, Closed, Effects, LedgerRecovery, SendRead, SendReadLac
from ledger.writer import SendAdd, WriteMetadata
from magnetar.errors import LedgerError, RecoveryAborted
from magnetar.ids import BookieId, LedgerId
from metadata.ledgers import LedgerMetadata, LedgerState

_log = logging.getLogger(__name__)


class RecoveryAttempt:
    """Runs one `LedgerRecovery` until it closes the ledger or aborts."""

    def __init__(
        self,
        client: BookieClient,
        records: LedgerRecords,
        health: BookieHealth,
        placement: Placement,
        bookies_to_search: Callable[[LedgerMetadata], Awaitable[tuple[BookieId, ...]]],
    ) -> None:
        """Create the recovery attempt.

        `bookies_to_search` returns the bookies to read from in addition to the ledger's ensemble.
        There are normally none. They are needed after a metadata restore, which may have lost the
        ledger's later ensembles.
        """
        self._client = client
        self._records = records
        self._health = health
        self._placement = placement
        self._bookies_to_search = bookies_to_search
        self._events: asyncio.Queue[Callable[[], Effects]] = asyncio.Queue()

    async def run(self, ledger_id: LedgerId) -> tuple[LedgerMetadata, int]:
        """Recover the ledger, and return its closed metadata and the version.

        Raises RecoveryAborted, LedgerNotFound or SessionExpired.
        """
        metadata, version = await self._records.read(ledger_id)
        usable = self._health.usable(state=metadata.is_state)
        all_bookies = (
            () if metadata.state is LedgerState.CLOSED else await self._bookies_to_search(metadata)
        )
        if all_bookies:
            _log.warning(
                "the metadata was restored after ledger %d was created, so recovery searches all"
                " bookies that may have it: %s",
                ledger_id,
                ", ".join(all_bookies),
            )
        core = LedgerRecovery(metadata, version, self._placement, usable, all_bookies)
        self._events.put_nowait(core.begin)
        while True:
            event = await self._events.get()
            for effect in event():
                if isinstance(effect, Closed):
                    return effect.metadata, effect.version
                if isinstance(effect, Aborted):
                    raise effect.error
                if isinstance(effect, WriteMetadata):
                    await self._write(core, effect)
                else:
                    self._send(core, effect)

    async def _write(self, core: LedgerRecovery, effect: WriteMetadata) -> None:
        ends = effect.metadata.state is LedgerState.CLOSED
        if (
            ends
            and not core.searches_all_bookies
            and await self._bookies_to_search(effect.metadata)
        ):
            # Bookies detect a restore before they respond, which may be after this recovery began.
            raise RecoveryAborted(
                "ledger recovery was aborted: the metadata turned out to be restored from a backup"
            )
        outcome = await self._records.write(effect.metadata, effect.version)
        if isinstance(outcome, Conflict):
            event = partial(core.metadata_conflict, outcome.metadata, outcome.version)
        else:
            event = partial(core.metadata_written, effect.metadata, outcome)
        self._events.put_nowait(event)

    def _send(self, core: LedgerRecovery, effect: SendReadLac | SendRead | SendAdd) -> None:
        if isinstance(effect, SendAdd):
            for slot, generation, bookie in effect.targets:
                on_reply = partial(
                    self._replied, core.add_reply, slot, generation, effect.request.entry_id
                )
                self._client.add_nowait(bookie, effect.request, on_reply)
        elif isinstance(effect, SendRead):
            on_reply = partial(self._replied, core.read_reply, effect.request.first_entry_id)
            self._client.read_nowait(effect.bookie, effect.request, on_reply)
        else:
            on_reply = partial(self._replied, core.lac_reply, effect.slot)
            self._client.read_lac_nowait(effect.bookie, effect.request, on_reply)

    def _replied(self, handle: Callable[..., Effects], *arguments: object) -> None:
        self._events.put_nowait(partial(handle, *arguments))


def log_abort(ledger_id: LedgerId, error: LedgerError) -> None:
    """Log a recovery attempt that was aborted."""
    _log.warning("an attempt to recover ledger %d failed: %s", ledger_id, error)
