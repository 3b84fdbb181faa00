"""The implementation of `BookieClient` over framed connections."""

import asyncio
import random
from collections.abc import Callable, Sequence
from functools import partial

from ledger.add_frames import AddList, OnStatuses
from ledger.bookie_link import BookieLink
from ledger.erasure_call import EraseReply, request_erasure
from ledger.handshake import NONCE_BYTES, ClientHandshake
from ledger.limits import BookieClientLimits
from ledger.wire import (
    AddRequest,
    ReadLacReply,
    ReadLacRequest,
    ReadReply,
    ReadRequest,
    Status,
    encode_read,
    encode_read_lac,
)
from magnetar.errors import ConnectionFailed
from magnetar.ids import BookieId
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Address, Network
from metadata.cluster import ClusterKeys

__all__ = ["BookieClientLimits", "FramedBookieClient"]


class FramedBookieClient:
    """A `BookieClient` with one pipelined connection for each bookie, opened on first use.

    A single timer checks the deadlines of all connections while requests are pending.
    """

    def __init__(
        self,
        network: Network,
        resolve: Callable[[BookieId], Address | None],
        keys: ClusterKeys,
        clock: Clock,
        random: random.Random,
        limits: BookieClientLimits | None = None,
    ) -> None:
        self._network = network
        self._resolve = resolve
        self._keys = keys
        self._clock = clock
        self._random = random
        self._limits = limits or BookieClientLimits()
        self._links: dict[BookieId, BookieLink] = {}
        self._sweeper: asyncio.TimerHandle | None = None
        self._closed = False

    def add_nowait(
        self, bookie: BookieId, request: AddRequest, on_reply: Callable[[Status], None]
    ) -> None:
        link = self._links.get(bookie) or self._open(bookie)
        link.submit_add(request, on_reply)
        if self._sweeper is None:
            self._schedule_sweep()

    def add_all(self, bookie: BookieId, lists: Sequence[tuple[AddList, OnStatuses]]) -> None:
        link = self._links.get(bookie) or self._open(bookie)
        for adds, on_statuses in lists:
            link.queue_adds(adds, on_statuses)
        link.send_adds()
        if self._sweeper is None:
            self._schedule_sweep()

    async def add(self, bookie: BookieId, request: AddRequest) -> Status:
        future: asyncio.Future[Status] = asyncio.get_running_loop().create_future()
        self.add_nowait(bookie, request, partial(_settle, future))
        return await future

    def read_nowait(
        self, bookie: BookieId, request: ReadRequest, on_reply: Callable[[ReadReply], None]
    ) -> None:
        link = self._links.get(bookie) or self._open(bookie)
        request_id = link.next_request_id()
        frame = encode_read(request_id, request)
        link.submit_read(request_id, frame, lambda reply: on_reply(_verified(request, reply)))
        self._schedule_sweep()

    def read_lac_nowait(
        self, bookie: BookieId, request: ReadLacRequest, on_reply: Callable[[ReadLacReply], None]
    ) -> None:
        link = self._links.get(bookie) or self._open(bookie)
        request_id = link.next_request_id()
        link.submit_read_lac(request_id, encode_read_lac(request_id, request), on_reply)
        self._schedule_sweep()

    async def read(self, bookie: BookieId, request: ReadRequest) -> ReadReply:
        future: asyncio.Future[ReadReply] = asyncio.get_running_loop().create_future()
        self.read_nowait(bookie, request, partial(_settle, future))
        return await future

    async def read_lac(self, bookie: BookieId, request: ReadLacRequest) -> ReadLacReply:
        future: asyncio.Future[ReadLacReply] = asyncio.get_running_loop().create_future()
        self.read_lac_nowait(bookie, request, partial(_settle, future))
        return await future

    async def erase(self, bookie: BookieId) -> EraseReply:
        if (address := self._resolve(bookie)) is None:
            raise ConnectionFailed("it is not registered; start it")
        handshake = ClientHandshake(self._keys.current, bookie, self._random.randbytes(NONCE_BYTES))
        timeout_s = self._limits.connect_timeout_s
        return await request_erasure(self._network, address, handshake, timeout_s)

    def check_links(self) -> set[BookieId]:
        """Return the registered bookies whose last connection attempt failed.

        This also starts to reconnect to those bookies. So a later call notices that a bookie is
        back, even if no request was sent in between.
        """
        links = {one: link for one, link in self._links.items() if self._resolve(one) is not None}
        for link in links.values():
            link.connect_if_due()
        return {bookie for bookie, link in links.items() if link.unreachable}

    async def close(self) -> None:
        self._closed = True
        if self._sweeper is not None:
            self._sweeper.cancel()
            self._sweeper = None
        for link in self._links.values():
            link.close()

    def _open(self, bookie: BookieId) -> BookieLink:
        link = BookieLink(
            bookie=bookie,
            network=self._network,
            resolve=self._resolve,
            keys=self._keys,
            clock=self._clock,
            random_=self._random,
            limits=self._limits,
        )
        if self._closed:
            link.close()
        self._links[bookie] = link
        return link

    def _schedule_sweep(self) -> None:
        if self._sweeper is None and not self._closed:
            loop = asyncio.get_running_loop()
            due_s = loop.time() + self._limits.timeout_check_interval_s
            self._sweeper = loop.call_at(due_s, self._on_timer, due_s)

    def _on_timer(self, due_s: float) -> None:
        loop = asyncio.get_running_loop()
        if loop.time() - due_s > self._limits.ping_timeout_s:
            # This process has stalled, so its requests may be unsent and their replies unread.
            self._sweeper = loop.call_later(self._limits.ping_timeout_s, self._sweep)
        else:
            self._sweep()

    def _sweep(self) -> None:
        self._sweeper = None
        now = self._clock.monotonic_s()
        pending = False
        for link in [*self._links.values()]:
            link.sweep(now)
            pending = pending or link.has_pending
        if pending:
            self._schedule_sweep()


def _settle[T](future: asyncio.Future[T], result: T) -> None:
    if not future.done():
        future.set_result(result)


def _verified(request: ReadRequest, reply: ReadReply) -> ReadReply:
    """Return the reply, cut off before its first invalid entry.

    An entry is invalid if it was not requested or has a wrong digest. If the very first entry is
    invalid, return a reply with the status UNKNOWN.
    """
    entries = reply.entries[: request.max_entries]
    wanted = request.entry_ids()
    for number, entry in enumerate(entries):
        if entry.entry_id != next(wanted, None) or not entry.verify(request.ledger_id):
            entries = entries[:number]
            if not entries:
                return ReadReply(Status.UNKNOWN)
            break
    return ReadReply(reply.status, entries)
