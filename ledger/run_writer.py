"""Writes a run: a ledger that is written once from start to end, and read only when closed."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

from ledger.driver import LedgerStore, LedgerWriterHandle
from ledger.topic_record import OwnedTopic
from magnetar.errors import LedgerClosed, LedgerError, MetadataError
from magnetar.ids import EntryId, LedgerId

PENDING_BYTES: Final = 2 << 20
"""The maximum number of bytes in flight while a run is written."""


class SequentialWriter:
    """Appends entries to a new ledger with back pressure."""

    def __init__(self, writer: LedgerWriterHandle) -> None:
        self._writer = writer
        self._error: LedgerError | None = None
        self._moved = asyncio.Event()
        writer.on_stopped = self._stopped
        writer.on_stuck = lambda: self._stopped(
            LedgerClosed("the run's ledger is stuck and accepts no more entries")
        )
        self.entries = 0
        self.size_bytes = 0

    @property
    def ledger_id(self) -> LedgerId:
        return self._writer.ledger_id

    async def register(
        self, update: Callable[[], Awaitable[object]], owned: OwnedTopic, ledgers: LedgerStore
    ) -> None:
        """Call `update` to list the ledger in the topic's record. Delete the ledger if it fails."""
        try:
            await update()
        except LedgerError as error:
            self.abandon(str(error))
            if not await owned.may_reference(self.ledger_id):
                with contextlib.suppress(MetadataError):
                    await ledgers.delete(self.ledger_id)
            raise

    async def write(self, body: bytes) -> None:
        """Append an entry, and wait while too many bytes are in flight.

        Raises LedgerClosed or LedgerFenced. The caller must then start over with a new ledger.
        """
        self._check()
        self._writer.add_nowait(body, self._added)
        self.entries += 1
        self.size_bytes += len(body)
        while self._writer.pending_bytes > PENDING_BYTES:
            await self._wait()

    async def close(self) -> None:
        """Wait for the pending entries, and close the ledger. Raises the errors of `write`."""
        while self._writer.last_add_confirmed + 1 < self.entries:
            await self._wait()
        await self._writer.close()

    def abandon(self, reason: str) -> None:
        """Stop writing, and leave the unfinished ledger to be deleted later."""
        self._writer.abandon(reason)

    async def _wait(self) -> None:
        self._check()
        self._moved.clear()
        await self._moved.wait()
        self._check()

    def _check(self) -> None:
        if self._error is not None:
            raise self._error

    def _added(self, result: EntryId | LedgerError) -> None:
        if isinstance(result, LedgerError):
            self._stopped(result)
        self._moved.set()

    def _stopped(self, error: LedgerError) -> None:
        if self._writer.last_add_confirmed + 1 < self.entries or not isinstance(
            error, LedgerClosed
        ):
            self._error = self._error or error
        self._moved.set()
