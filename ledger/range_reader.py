"""Runs the state machine of `ledger.reader` with asyncio."""

from __future__ import annotations

import asyncio

from ledger.bookie_client import BookieClient
from ledger.health import BookieHealth
from ledger.reader import RangeRead, RunRead
from ledger.wire import ReadReply, Status, StoredEntry
from magnetar.ids import EntryId
from metadata.ledgers import LedgerMetadata


class RangeReader:
    """Reads ranges of entries from bookies, and records which bookies failed to respond."""

    def __init__(self, client: BookieClient, health: BookieHealth) -> None:
        self._client = client
        self._health = health

    async def read(
        self,
        metadata: LedgerMetadata,
        first_entry: EntryId,
        last_entry: EntryId,
        max_entries: int,
        max_bytes: int,
    ) -> list[StoredEntry]:
        """Return at least one entry of the range. Raises EntryNotFound or EntryUnknown."""
        core = RangeRead(
            metadata, first_entry, last_entry, max_entries, max_bytes, self._health.suspects()
        )
        run_reads = core.begin()
        if len(run_reads) == 1:
            while run_reads:
                run_reads = core.on_reply(run_reads[0].run, await self._send(run_reads[0]))
            if core.finished:
                return core.result()
        return await self._read_parallel(core, run_reads)

    async def _read_parallel(self, core: RangeRead, run_reads: list[RunRead]) -> list[StoredEntry]:
        replies: asyncio.Queue[tuple[int, ReadReply]] = asyncio.Queue()

        async def send_one(run_read: RunRead) -> None:
            replies.put_nowait((run_read.run, await self._send(run_read)))

        tasks = [asyncio.create_task(send_one(run_read)) for run_read in run_reads]
        try:
            while not core.finished:
                for run_read in core.on_reply(*await replies.get()):
                    tasks.append(asyncio.create_task(send_one(run_read)))
        finally:
            for task in tasks:
                task.cancel()
        return core.result()

    async def _send(self, run_read: RunRead) -> ReadReply:
        reply = await self._client.read(run_read.bookie, run_read.request)
        if reply.status is Status.UNKNOWN and not reply.entries:
            self._health.suspect(run_read.bookie)
        return reply
