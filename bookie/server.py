"""The bookie's side of the protocol with brokers, over any `Network`.

A client must prove that it has the cluster key before it can do anything else. A client that
violates the protocol receives an error frame and is disconnected. Other connections are not
affected.
"""

import asyncio
import logging
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from bookie.adds import OnStatuses
from bookie.limits import ServerLimits
from bookie.memory import ReadAccount, ReadMemory
from bookie.read_turns import ReadTurns
from bookie.storage import BookieStorage
from ledger.add_frames import (
    BAD_DIGEST_FLAG,
    AddRecords,
    decode_add_records,
    encode_add_records_reply,
)
from ledger.erasure_call import ERASE_FRAME, HEARTBEAT_S, EraseReply, Stage, encode_erase_reply
from ledger.handshake import NONCE_BYTES, HandshakeState, ServerHandshake, encode_error
from ledger.wire import (
    Kind,
    ReadLacReply,
    ReadLacRequest,
    ReadReply,
    ReadRequest,
    Status,
    decode_message,
    encode_read_lac_reply,
    encode_read_reply,
)
from magnetar.errors import InvalidFrame
from magnetar.ids import BookieId
from magnetar.request_id import of_entry
from magnetar.runtime.clock import Clock, yield_to_loop
from magnetar.runtime.network import Address, FrameLink, Listener, Network, OnClosed, OnFrame
from metadata.cluster import ClusterKeys
from serverlib.histogram import SECONDS, Histogram

_MAX_HANDSHAKE_FRAME_BYTES: Final = 4096
_SEND_BUFFER_BYTES: Final = 1 << 20
"""What a connection may buffer outside the memory budget."""
_ADD_RECORDS: Final = int(Kind.ADD_RECORDS)
_OK: Final = int(Status.OK)

_log = logging.getLogger(__name__)


class BookieServer:
    """Accepts connections and serves them from the storage."""

    def __init__(
        self,
        storage: BookieStorage,
        network: Network,
        keys: ClusterKeys,
        bookie_id: BookieId,
        clock: Clock,
        random_: random.Random,
        limits: ServerLimits | None = None,
        start_erasure: Callable[[], asyncio.Task[EraseReply]] | None = None,
    ) -> None:
        """Create the server. `random_` generates nonces, so production must use `SystemRandom`."""
        self.storage = storage
        self.start_erasure = start_erasure
        self.limits = limits if limits is not None else ServerLimits()
        self._network = network
        self._keys = keys
        self._bookie_id = bookie_id
        self.clock = clock
        self._random = random_
        self._listener: Listener | None = None
        self._links: dict[_ServerLink, None] = {}
        self.read_turns = ReadTurns(storage.counters)
        self.links_refused = 0
        self.bad_frames = 0
        self.add_seconds = Histogram(SECONDS, clock.monotonic_s())
        self.read_seconds = Histogram(SECONDS, clock.monotonic_s())

    @property
    def address(self) -> Address:
        """The listening address, available after `start`."""
        assert self._listener is not None
        return self._listener.address

    @property
    def link_count(self) -> int:
        """The number of open connections, authenticated or not."""
        return len(self._links)

    async def start(self, address: Address) -> Address:
        """Open the port and return its address. Raises OSError if the port is in use."""
        self._listener = await self._network.listen(address, self._accept)
        return self._listener.address

    async def stop(self) -> None:
        """Close the port and all connections."""
        if self._listener is not None:
            await self._listener.close()
        for link in list(self._links):
            link.end()

    def new_handshake(self) -> ServerHandshake:
        """Return the handshake for a new connection, with a new nonce."""
        nonce = self._random.randbytes(NONCE_BYTES)
        return ServerHandshake(self._keys.accepted, self._bookie_id, nonce)

    def _accept(self, link: FrameLink) -> tuple[OnFrame, OnClosed]:
        served = _ServerLink(self, link, lambda gone: self._links.pop(gone, None))
        if len(self._links) >= self.limits.max_links:
            self.links_refused += 1
            served.refuse(Status.OVERLOADED, "too many connections")
        else:
            self._links[served] = None
        return served.on_frame, served.on_closed


@dataclass(frozen=True, slots=True)
class _Reads:
    """A connection's reads of one kind. Those of recovery do not compete with the others."""

    account: ReadAccount
    tasks: dict[asyncio.Task[None], None] = field(default_factory=dict)


class _ServerLink:
    """One connection: first the handshake, then any number of concurrent requests."""

    def __init__(
        self, server: BookieServer, link: FrameLink, forget: Callable[[_ServerLink], None]
    ) -> None:
        self._server = server
        self._storage = server.storage
        self._now_s = server.clock.monotonic_s
        self._logs_adds = _log.isEnabledFor(logging.DEBUG)
        self._link = link
        self._forget = forget
        self._handshake = server.new_handshake()
        self._ready = False
        self._closed = False
        self._loop = asyncio.get_running_loop()
        self._add_replies: list[bytes] = []
        self._erasure_report: asyncio.Task[None] | None = None
        max_bytes = server.limits.max_unsent_bytes
        self._reads = _Reads(ReadAccount(self._storage.read_pool, max_bytes))
        self._fencing_reads = _Reads(ReadAccount(self._storage.recovery_pool, max_bytes))
        self._handshake_timer = self._loop.call_later(
            server.limits.handshake_timeout_s, self._on_handshake_timeout
        )

    def on_frame(self, frame: memoryview) -> None:
        if self._closed:
            return
        try:
            if not self._ready:
                self._on_handshake_frame(frame)
            elif frame and frame[0] == _ADD_RECORDS:
                request_id, records = decode_add_records(frame)
                self._add(records, partial(self._reply_to_adds, request_id, self._now_s()))
            elif frame == ERASE_FRAME:
                self._erase()
            else:
                self._dispatch(frame)
        except InvalidFrame as error:
            self._server.bad_frames += 1
            self.refuse(Status.BAD_REQUEST, str(error))

    def on_closed(self) -> None:
        self.end()

    def refuse(self, status: Status, text: str) -> None:
        """Send the error and close the connection."""
        if not self._closed:
            _log.warning("closing the connection of %s: %s", self._link.peer, text)
            self._link.send(encode_error(status, text))
            self.end()

    def end(self) -> None:
        """Close the connection and cancel its reads. Pending adds are still stored."""
        if self._closed:
            return
        self._closed = True
        self._handshake_timer.cancel()
        self._add_replies.clear()
        for task in [*self._reads.tasks, *self._fencing_reads.tasks]:
            task.cancel()
        if self._erasure_report is not None:
            self._erasure_report.cancel()
        self._link.close()
        self._forget(self)

    def _on_handshake_frame(self, frame: memoryview) -> None:
        if len(frame) > _MAX_HANDSHAKE_FRAME_BYTES:
            raise InvalidFrame(
                f"handshake frame is too long: {len(frame)} bytes, the limit is"
                f" {_MAX_HANDSHAKE_FRAME_BYTES}"
            )
        step = self._handshake.receive(frame)
        if step.reply is not None:
            self._link.send(step.reply)
        if step.failed is not None:
            self._server.links_refused += 1
            _log.warning("refused %s: %s", self._link.peer, step.failed)
            self.end()
        elif self._handshake.state is HandshakeState.READY:
            self._ready = True
            self._handshake_timer.cancel()

    def _on_handshake_timeout(self) -> None:
        self.refuse(Status.UNAUTHORIZED, "the client did not complete the handshake in time")

    def _add(self, records: AddRecords, on_done: OnStatuses) -> None:
        self._storage.adds.store(records, _logged(records, on_done) if self._logs_adds else on_done)

    def _erase(self) -> None:
        if self._erasure_report is not None or self._server.start_erasure is None:
            raise InvalidFrame("unexpected ERASE frame: a connection can ask for one erasure")
        self._erasure_report = self._loop.create_task(self._report(self._server.start_erasure()))

    async def _report(self, erasure: asyncio.Task[EraseReply]) -> None:
        while not erasure.done():
            self._link.send(encode_erase_reply(EraseReply(Stage.WORKING)))
            await asyncio.wait([erasure], timeout=HEARTBEAT_S)
        self._link.send(encode_erase_reply(erasure.result()))

    def _dispatch(self, frame: memoryview) -> None:
        request_id, message = decode_message(frame)
        if not isinstance(message, ReadRequest | ReadLacRequest):
            raise InvalidFrame(f"expected a request, got {type(message).__name__}")
        reads = self._fencing_reads if message.fence else self._reads
        if len(reads.tasks) >= self._server.limits.max_reads_in_flight:
            self._reply_to_read(request_id, message, None)
            return
        if isinstance(message, ReadRequest):
            task = self._loop.create_task(self._read(request_id, message, reads.account))
        else:
            task = self._loop.create_task(self._read_lac(request_id, message))
        reads.tasks[task] = None
        task.add_done_callback(reads.tasks.pop)

    async def _read_lac(self, request_id: int, request: ReadLacRequest) -> None:
        self._reply_to_read(request_id, request, await self._storage.read_lac(request))
        await self._until_writable(self._fencing_reads.account)  # so that it counts as in flight

    async def _read(self, request_id: int, request: ReadRequest, account: ReadAccount) -> None:
        while True:
            await self._until_writable(account)
            if not request.fence:
                await self._server.read_turns.wait()
            if self._is_writable(account):
                break
        memory = ReadMemory(account)
        try:
            began_s = self._now_s()
            reply = await self._storage.read(request, memory)
            if reply.entries:
                self._server.read_seconds.observe(self._now_s() - began_s)
            memory.resize(sum(len(entry.body) for entry in reply.entries))
            # A few large entries would exceed `max_unsent_replies_bytes`.
            await self._until_writable(account)
            self._reply_to_read(request_id, request, reply)
            del reply
            if self._link.pending_bytes > _SEND_BUFFER_BYTES:
                await self._link.drain()
        finally:
            memory.resize(0)

    def _is_writable(self, account: ReadAccount) -> bool:
        max_bytes = self._server.limits.max_unsent_bytes
        if account.pool.is_full:
            max_bytes = min(max_bytes, _SEND_BUFFER_BYTES)
        return self._link.pending_bytes <= max_bytes or self._closed

    async def _until_writable(self, account: ReadAccount) -> None:
        """Wait while replies are unsent, so that a slow client delays only its own reads."""
        while not self._is_writable(account):
            await self._link.drain()
            await yield_to_loop()  # `drain` returns at once below the transport's own limit

    def _reply_to_read(
        self,
        request_id: int,
        request: ReadRequest | ReadLacRequest,
        reply: ReadReply | ReadLacReply | None,
    ) -> None:
        if self._closed:
            return
        if isinstance(request, ReadRequest):
            found = reply if isinstance(reply, ReadReply) else ReadReply(Status.OVERLOADED)
            self._link.send(*encode_read_reply(request_id, found))
        else:
            known = reply if isinstance(reply, ReadLacReply) else ReadLacReply(Status.OVERLOADED)
            self._link.send(encode_read_lac_reply(request_id, known))

    def _reply_to_adds(self, request_id: int, began_s: float, statuses: bytearray) -> None:
        self._server.add_seconds.observe_repeated(self._now_s() - began_s, statuses.count(_OK))
        if self._closed:
            return
        if not self._add_replies:
            self._storage.pending.after_outcomes(self._send_add_replies)
        self._add_replies.append(encode_add_records_reply(request_id, statuses))

    def _send_add_replies(self) -> None:
        """Send the replies to all requests of a commit with one write."""
        replies, self._add_replies = self._add_replies, []
        if self._closed or not replies:
            return
        last = replies.pop()
        for reply in replies:
            self._link.send(reply)
        self._link.send_now(last)
        if self._link.pending_bytes > self._server.limits.max_unsent_replies_bytes:
            self.refuse(Status.OVERLOADED, "the client does not read its replies")


def _logged(records: AddRecords, on_done: OnStatuses) -> OnStatuses:
    """Wrap `on_done` to log each entry's outcome with the request id of the producer's batch."""
    entries = [
        (number, f"{one.ledger_id}:{one.entry_id}", of_entry(one.body))
        for number, add in enumerate(records.requests())
        for one in ([add] if records.flags[number] & BAD_DIGEST_FLAG else add.singles())
    ]

    def log_and_reply(statuses: bytearray) -> None:
        for number, place, request_id in entries:
            status = Status(statuses[number])
            _log.debug("adding entry %s: %s", place, status.name, extra={"request_id": request_id})
        on_done(statuses)

    return log_and_reply
