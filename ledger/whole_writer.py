"""Stores a ledger whose id and entries are known in advance, for a restore from a backup (B5).

Until every bookie of the ensemble has every entry, the ledger's record says that it is closed and
empty. Garbage collection therefore keeps the entries, and repair has nothing to recover or fence.
An interrupted write is repeated from the start, and bookies accept the same entries again.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from ledger.bookie_client import BookieClient
from ledger.entry_group import MAX_GROUP_BYTES, MAX_GROUP_ENTRIES
from ledger.health import BookieHealth
from ledger.limits import LedgerLimits
from ledger.overload import retry_while_overloaded
from ledger.wire import AddRequest, Status
from magnetar.errors import AlreadyExists, LedgerError
from magnetar.ids import NO_ENTRY_ID, BookieId, EntryId
from magnetar.runtime.clock import Clock
from metadata.bookies import BookieDirectory
from metadata.ledgers import LedgerMetadata, LedgerRepository, LedgerState

PENDING_BYTES: Final = 1 << 20
"""The max bytes of one ledger that a bookie has not yet stored."""
PENDING_ADDS: Final = 1_024


class WholeWriter:
    """Writes one ledger that is not striped. `LedgerStore.write_whole` creates it."""

    def __init__(
        self,
        planned: LedgerMetadata,
        records: LedgerRepository,
        client: BookieClient,
        bookies: BookieDirectory,
        health: BookieHealth,
        clock: Clock,
        limits: LedgerLimits,
    ) -> None:
        self._empty = replace(planned, state=LedgerState.CLOSED)
        self._records = records
        self._client = client
        self._bookies = bookies
        self._health = health
        self._clock = clock
        self._limits = limits
        self._pending: deque[tuple[BookieId, AddRequest, asyncio.Future[Status]]] = deque()
        self._pending_bytes = 0

    async def write(self, entries: AsyncIterable[Sequence[bytes]]) -> None:
        """Store the entries, and then the record that has them."""
        ledger_id = self._empty.ledger_id
        await self._create_record()
        ensemble = self._empty.fragments[0].ensemble
        incarnations, count, length_bytes = self._incarnations(), 0, 0
        async for bodies in entries:
            # A nearly full bookie would put recovery adds in its reserve.
            self._require_same(incarnations)
            for group in _groups(bodies):
                request = AddRequest.of_entries(ledger_id, EntryId(count), NO_ENTRY_ID, group)
                request.recovery = True  # a bookie that has lost data fences all older ids
                count, length_bytes = count + len(group), length_bytes + request.entry_bytes
                for bookie in ensemble:
                    self._send(bookie, request)
                await self._drain(PENDING_BYTES * len(ensemble), PENDING_ADDS)
        await self._drain(0, 0)
        self._require_same(incarnations)
        _, version = await self._records.get(ledger_id)
        whole = replace(self._empty, last_entry=EntryId(count - 1), length_bytes=length_bytes)
        await self._records.update(whole, version)

    async def _create_record(self) -> None:
        """Keep the bookies of an interrupted write if they work, since they hold its entries."""
        with suppress(AlreadyExists):
            await self._records.create(self._empty)
            return
        former, version = await self._records.get(self._empty.ledger_id)
        usable = {one.bookie_id for one in self._health.usable()}
        if former.ensemble_size == self._empty.ensemble_size and former.bookies <= usable:
            self._empty = replace(self._empty, fragments=former.fragments[:1])
        await self._records.update(self._empty, version)

    def _incarnations(self) -> dict[BookieId, str]:
        return {one.bookie_id: one.incarnation for one in self._bookies.writable()}

    def _require_same(self, before: dict[BookieId, str]) -> None:
        """A bookie that has restarted may have lost its disk."""
        now = self._incarnations()
        for bookie in self._empty.fragments[0].ensemble:
            if bookie not in now or now[bookie] != before.get(bookie):
                raise LedgerError(f"bookie {bookie} has stopped, restarted or become read-only")

    def _send(self, bookie: BookieId, request: AddRequest) -> None:
        reply: asyncio.Future[Status] = asyncio.get_running_loop().create_future()

        def on_reply(status: Status) -> None:
            if not reply.cancelled():
                reply.set_result(status)

        self._client.add_nowait(bookie, request, on_reply)
        self._pending.append((bookie, request, reply))
        self._pending_bytes += len(request.body)

    async def _drain(self, max_bytes: int, max_adds: int) -> None:
        while self._pending_bytes > max_bytes or len(self._pending) > max_adds:
            bookie, request, reply = self._pending.popleft()
            self._pending_bytes -= len(request.body)
            add = partial(self._client.add, bookie, request)
            status = await retry_while_overloaded(await reply, add, self._clock, self._limits)
            if status is not Status.OK:
                self._health.failed(bookie)
                raise LedgerError(
                    f"bookie {bookie} did not store entry {request.entry_id} of ledger"
                    f" {request.ledger_id}: {status.name}"
                )


def _groups(bodies: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
    start = size_bytes = 0
    for at, body in enumerate(bodies):
        if at > start and (
            at - start == MAX_GROUP_ENTRIES or size_bytes + len(body) > MAX_GROUP_BYTES
        ):
            yield bodies[start:at]
            start, size_bytes = at, 0
        size_bytes += len(body)
    if bodies:
        yield bodies[start:]
