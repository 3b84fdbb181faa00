"""The connection to one bookie, which is opened on demand and pipelines requests.

    IDLE ── first request ──▶ CONNECTING ── handshake done ──▶ READY
      ▲                           │ failed                       │ lost
      └──── backoff is over ── BACKOFF ◀─────────────────────────┘

Each request completes exactly once. In CONNECTING, requests wait in a bounded queue. In BACKOFF
they fail with UNKNOWN immediately, so that the caller can try another bookie. A lost connection
fails all pending requests with UNKNOWN. If a request times out and nothing was received in the
meantime, the connection is considered dead and is closed.

The first add in a turn of the event loop is sent alone. Further adds in the same turn share one
frame, if the bookie supports that. A group is sent entry by entry unless the bookie is known to
support groups.

A firewall may drop an idle connection and silently discard later packets. So requests sent after an
idle period are kept until any frame arrives. If none arrives soon, they are sent again on a new
connection. Bookies accept duplicate requests.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable
from enum import Enum
from typing import Final, NamedTuple

from ledger.handshake import (
    ADD_BATCHES,
    GROUP_ADDS,
    NONCE_BYTES,
    STATE_ADDS,
    STRIPE_READS,
    ClientHandshake,
    HandshakeState,
)
from ledger.limits import BookieClientLimits
from ledger.wire import (
    AddRequest,
    Kind,
    ReadLacReply,
    ReadReply,
    Status,
    add_singly,
    decode_add_reply,
    decode_read_lac_reply,
    decode_read_reply,
    encode_add,
    encode_add_batch,
    peek,
    without_state_flag,
)
from magnetar.concurrency.timeouts import timeout_after
from magnetar.errors import ConnectionFailed, InvalidFrame, MagnetarError
from magnetar.ids import BookieId
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Address, Buffer, FrameLink, Network
from metadata.cluster import ClusterKeys

BATCH_BYTES: Final = 256 << 10
"""The max size of the bodies in one batch of adds."""
BATCH_ADDS: Final = 1_024

_log = logging.getLogger(__name__)


class LinkState(Enum):
    """The state of a connection. The module docstring shows the transitions."""

    IDLE = "idle"
    CONNECTING = "connecting"
    READY = "ready"
    BACKOFF = "backoff"
    CLOSED = "closed"


_PendingAdd = tuple[float, Callable[[Status], None]]
"""The deadline and the callback of an add. A plain tuple is much faster to create."""


class _PendingRead(NamedTuple):
    deadline_s: float
    on_reply: Callable[[ReadReply], None]


class _PendingReadLac(NamedTuple):
    deadline_s: float
    on_reply: Callable[[ReadLacReply], None]


class BookieLink:
    """The connection to one bookie.

    The `submit_*` methods always return before the request's callback runs.
    """

    def __init__(
        self,
        bookie: BookieId,
        network: Network,
        resolve: Callable[[BookieId], Address | None],
        keys: ClusterKeys,
        clock: Clock,
        random_: random.Random,
        limits: BookieClientLimits,
    ) -> None:
        self._bookie = bookie
        self._network = network
        self._resolve = resolve
        self._keys = keys
        self._clock = clock
        self._random = random_
        self._limits = limits
        self.state = LinkState.IDLE
        self._link: FrameLink | None = None
        self._connection = 0
        self._request_id = 0
        self._adds: dict[int, _PendingAdd] = {}
        self._reads: dict[int, _PendingRead | _PendingReadLac] = {}
        self._early: list[tuple[Buffer, ...]] = []
        self._early_bytes = 0
        self._backoff_s = 0.0
        self._retry_at_s = 0.0
        self._last_received_s = 0.0
        self._probe_started_s: float | None = None
        """The time at which the first request after an idle period was sent, or None once answered.

        If the bookie stays silent for long after this time, the connection has probably died while
        it was idle.
        """
        self._handshake: ClientHandshake | None = None
        self._takes_state = self._takes_batches = self._takes_groups = False
        self._takes_filters = False
        self._batch: list[AddRequest] | None = None
        """The unsent adds with the latest request ids, or None if no batch is being collected."""
        self._batch_bytes = 0
        self._batch_deadline_s = 0.0
        self.unreachable = False
        """Whether the last attempt to connect failed."""
        self._opened: asyncio.Future[None] | None = None
        self._task: asyncio.Task[None] | None = None

    # -- requests ------------------------------------------------------------------------------

    def next_request_id(self) -> int:
        """Return the next request id. Ids are consecutive, so one reply can cover many adds."""
        self._send_batch()
        self._request_id += 1
        return self._request_id

    @property
    def has_pending(self) -> bool:
        """Whether any request is waiting for its reply."""
        return bool(self._adds or self._reads)

    @property
    def takes_filters(self) -> bool:
        """Whether the bookie is known to support reads with a `StripeFilter`."""
        return self._takes_filters and self.state is LinkState.READY

    def submit_add(self, request: AddRequest, on_reply: Callable[[Status], None]) -> None:
        """Send an add. If it cannot be sent, `on_reply` receives UNKNOWN or OVERLOADED."""
        if request.count > 1 and not (self._takes_groups and self.state is LinkState.READY):
            add_singly(request, self.submit_add, on_reply)
            return
        batch, size_bytes = self._batch, len(request.body)
        self._batch_bytes += size_bytes
        if batch is not None and self._batch_bytes <= BATCH_BYTES and len(batch) < BATCH_ADDS:
            self._request_id += 1
            self._adds[self._request_id] = self._batch_deadline_s, on_reply
            batch.append(request)
            return
        request_id, loop = self.next_request_id(), asyncio.get_running_loop()
        refusal = self._refusal(size_bytes)
        if refusal is not None:
            loop.call_soon(on_reply, refusal)
            return
        now_s = self._clock.monotonic_s()
        deadline_s = now_s + self._limits.add_timeout_s
        self._adds[request_id] = deadline_s, on_reply
        if self._takes_batches and self._is_known_alive(now_s):
            self._batch, self._batch_bytes, self._batch_deadline_s = [], 0, deadline_s
            loop.call_soon(self._send_batch)  # runs before the link writes what follows
        self._send(encode_add(request_id, request), size_bytes, now_s)

    def _is_known_alive(self, now_s: float) -> bool:
        """Return whether requests can be sent without keeping them for a new connection."""
        return (
            self.state is LinkState.READY
            and self._probe_started_s is None
            and now_s - self._last_received_s < self._limits.idle_s
        )

    def _send_batch(self) -> None:
        batch, self._batch = self._batch, None
        if batch:
            assert self._link is not None
            self._link.send(*encode_add_batch(self._request_id - len(batch) + 1, batch))

    def submit_read(
        self, request_id: int, frame: bytes, on_reply: Callable[[ReadReply], None]
    ) -> None:
        """Send a read. If it cannot be sent, `on_reply` receives UNKNOWN."""
        refusal = self._refusal(0)
        if refusal is not None:
            asyncio.get_running_loop().call_soon(on_reply, ReadReply(Status.UNKNOWN))
            return
        now_s = self._clock.monotonic_s()
        self._reads[request_id] = _PendingRead(now_s + self._limits.read_timeout_s, on_reply)
        self._send((frame,), len(frame), now_s)

    def submit_read_lac(
        self, request_id: int, frame: bytes, on_reply: Callable[[ReadLacReply], None]
    ) -> None:
        """Send a LAC read. If it cannot be sent, `on_reply` receives UNKNOWN."""
        refusal = self._refusal(0)
        if refusal is not None:
            asyncio.get_running_loop().call_soon(on_reply, ReadLacReply(Status.UNKNOWN))
            return
        now_s = self._clock.monotonic_s()
        self._reads[request_id] = _PendingReadLac(now_s + self._limits.read_timeout_s, on_reply)
        self._send((frame,), len(frame), now_s)

    def _refusal(self, size_bytes: int) -> Status | None:
        """Return the status with which to fail a request, or None if it can be sent or queued.

        This also starts to connect if a connection attempt is due.
        """
        if self.state is LinkState.READY and self._probe_started_s is None:
            assert self._link is not None
            full = size_bytes and self._link.pending_bytes > self._limits.max_unsent_bytes
            return Status.OVERLOADED if full else None
        self.connect_if_due()
        if self.state not in (LinkState.CONNECTING, LinkState.READY):
            return Status.UNKNOWN
        full = self._early_bytes + size_bytes > self._limits.max_early_bytes
        return Status.OVERLOADED if full else None

    def connect_if_due(self) -> None:
        """Start to connect, unless a connection exists or the backoff has not expired."""
        if self.state is LinkState.BACKOFF and self._clock.monotonic_s() >= self._retry_at_s:
            self.state = LinkState.IDLE
        if self.state is LinkState.IDLE:
            self._begin_connecting()

    def _begin_connecting(self) -> None:
        self.state = LinkState.CONNECTING
        self._connection += 1
        self._task = asyncio.create_task(
            self._connect(self._connection), name=f"connect to bookie {self._bookie}"
        )

    def _send(self, parts: tuple[Buffer, ...], size_bytes: int, now_s: float) -> None:
        if self.state is LinkState.READY:
            assert self._link is not None
            self._link.send(*(parts if self._takes_state else without_state_flag(parts)))
            if self._probe_started_s is None:
                if now_s - self._last_received_s < self._limits.idle_s:
                    return
                self._probe_started_s = now_s
        self._early.append(parts)
        self._early_bytes += size_bytes

    # -- opening -------------------------------------------------------------------------------

    async def _connect(self, connection: int) -> None:
        try:
            await self._open(connection)
        except (MagnetarError, OSError, TimeoutError) as error:
            _log.info("cannot connect to bookie %s: %s", self._bookie, error)
            self.unreachable = self.state is not LinkState.READY
            if connection == self._connection:
                self._lost()

    async def _open(self, connection: int) -> None:
        address = self._resolve(self._bookie)
        if address is None:
            raise ConnectionFailed(f"bookie {self._bookie} is not registered")
        handshake = ClientHandshake(
            self._keys.current, self._bookie, self._random.randbytes(NONCE_BYTES)
        )
        opened: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._handshake, self._opened = handshake, opened

        def on_frame(frame: memoryview) -> None:
            if connection == self._connection:
                self._on_frame(frame)

        def on_closed() -> None:
            if connection == self._connection:
                self._lost()

        timeout_s = self._limits.connect_timeout_s
        link = await self._network.connect(address, on_frame, on_closed, timeout_s)
        if connection != self._connection:
            link.close()
            return
        self._link = link
        link.send(handshake.hello())
        async with timeout_after(timeout_s):
            await opened
        if connection == self._connection:  # it may have been lost in the same turn of the loop
            self._ready(handshake)

    def _ready(self, handshake: ClientHandshake) -> None:
        assert self._link is not None
        self.state, self.unreachable = LinkState.READY, False
        self._backoff_s = 0.0
        self._takes_state = bool(handshake.features & STATE_ADDS)
        self._takes_batches = bool(handshake.features & ADD_BATCHES)
        self._takes_groups = bool(handshake.features & GROUP_ADDS)
        self._takes_filters = bool(handshake.features & STRIPE_READS)
        early = self._early
        self._mark_alive()
        for parts in early:
            self._send(parts, sum(map(len, parts)), self._last_received_s)

    def _mark_alive(self) -> None:
        """Record that a frame arrived, and discard the requests that were kept for resending."""
        self._last_received_s = self._clock.monotonic_s()
        self._probe_started_s = None
        self._early, self._early_bytes = [], 0

    def _on_handshake_frame(self, frame: memoryview) -> None:
        handshake, opened, link = self._handshake, self._opened, self._link
        if handshake is None or opened is None or link is None or opened.done():
            raise InvalidFrame("received an unexpected frame before the connection was ready")
        step = handshake.receive(frame)
        if step.reply is not None:
            link.send(step.reply)
        if step.failed is not None:
            opened.set_exception(step.failed)
        elif handshake.state is HandshakeState.READY:
            opened.set_result(None)

    # -- replies -------------------------------------------------------------------------------

    def _on_frame(self, frame: memoryview) -> None:
        try:
            if self.state is LinkState.READY:
                self._on_reply_frame(frame)
            else:
                self._on_handshake_frame(frame)
        except InvalidFrame as error:
            _log.warning("bookie %s violated the protocol: %s", self._bookie, error)
            self._lost()

    def _on_reply_frame(self, frame: memoryview) -> None:
        if self._probe_started_s is None:
            self._last_received_s = self._clock.monotonic_s()
        else:
            self._mark_alive()
        kind, request_id = peek(frame)
        if kind == Kind.ADD_REPLY:
            reply = decode_add_reply(frame)
            adds, status = self._adds, reply.status
            if reply.count > self._request_id:
                raise InvalidFrame(
                    f"invalid add reply: it covers {reply.count} adds, more than were sent"
                )
            for add_id in range(request_id, request_id + reply.count):
                add = adds.pop(add_id, None)
                if add is not None:
                    _, on_reply = add
                    on_reply(status)
            return
        read = self._reads.pop(request_id, None)
        if kind == Kind.READ_REPLY:
            read_reply = decode_read_reply(frame)
            if isinstance(read, _PendingRead):
                read.on_reply(read_reply)
        elif kind == Kind.READ_LAC_REPLY:
            lac_reply = decode_read_lac_reply(frame)
            if isinstance(read, _PendingReadLac):
                read.on_reply(lac_reply)
        else:
            raise InvalidFrame(f"expected a reply, got a frame of kind {kind}")
        if read is not None and not isinstance(
            read, _PendingRead if kind == Kind.READ_REPLY else _PendingReadLac
        ):
            _fail_read(read)

    def sweep(self, now_s: float) -> None:
        """Complete each timed-out request with UNKNOWN, and close the connection if it is dead."""
        since_s = self._probe_started_s
        if since_s is not None and now_s - since_s >= self._limits.ping_timeout_s:
            self._replace()
        expired = False
        while self._adds:
            request_id = next(iter(self._adds))
            deadline_s, on_reply = self._adds[request_id]
            if deadline_s > now_s:
                break
            expired = True
            del self._adds[request_id]
            on_reply(Status.UNKNOWN)
        while self._reads:
            request_id = next(iter(self._reads))
            if self._reads[request_id].deadline_s > now_s:
                break
            expired = True
            _fail_read(self._reads.pop(request_id))
        silent_s = now_s - self._last_received_s
        timeout_s = min(self._limits.add_timeout_s, self._limits.read_timeout_s)
        if expired and self.state is LinkState.READY and silent_s >= timeout_s:
            self._lost()

    def _replace(self) -> None:
        """Reconnect after an idle connection has died, and resend the pending requests."""
        _log.info(
            "the connection to bookie %s died while it was idle; opening a new one", self._bookie
        )
        link, self._link, self._probe_started_s = self._link, None, None
        self._begin_connecting()
        if link is not None:
            link.close()

    # -- closing -------------------------------------------------------------------------------

    def _lost(self) -> None:
        """Close the connection, fail all pending requests, and start the reconnect backoff."""
        if self.state is LinkState.CLOSED:
            return
        limits = self._limits
        self._backoff_s = min(max(self._backoff_s * 2, limits.backoff_min_s), limits.backoff_max_s)
        pause_s = self._backoff_s * (0.5 + self._random.random())
        self._retry_at_s = self._clock.monotonic_s() + pause_s
        self.state = LinkState.BACKOFF
        self._drop()

    def close(self) -> None:
        """Close the connection permanently. Pending requests complete with UNKNOWN."""
        self.state = LinkState.CLOSED
        if self._task is not None:
            self._task.cancel()
        self._drop()

    def _drop(self) -> None:
        self._connection += 1
        link, self._link, self._batch = self._link, None, None
        if link is not None:
            link.close()
        opened, self._opened, self._handshake = self._opened, None, None
        if opened is not None and not opened.done():
            with contextlib.suppress(asyncio.InvalidStateError):
                opened.set_exception(
                    ConnectionFailed(f"the connection to bookie {self._bookie} was lost")
                )
                opened.exception()
        self._early, self._early_bytes, self._probe_started_s = [], 0, None
        adds, self._adds = self._adds, {}
        reads, self._reads = self._reads, {}
        soon = asyncio.get_running_loop().call_soon
        for _, on_reply in adds.values():
            soon(on_reply, Status.UNKNOWN)
        for read in reads.values():
            soon(_fail_read, read)


def _fail_read(read: _PendingRead | _PendingReadLac) -> None:
    if isinstance(read, _PendingRead):
        read.on_reply(ReadReply(Status.UNKNOWN))
    else:
        read.on_reply(ReadLacReply(Status.UNKNOWN))
