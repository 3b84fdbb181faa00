"""The connection to one bookie, which is opened on demand and pipelines requests.

    IDLE ── first request ──▶ CONNECTING ── handshake done ──▶ READY
      ▲                           │ failed                       │ lost
      └──── backoff is over ── BACKOFF ◀─────────────────────────┘

Each request completes exactly once. In CONNECTING, requests wait in a bounded queue. In BACKOFF
they fail with UNKNOWN immediately, so that the caller can try another bookie. A lost connection
fails all pending requests with UNKNOWN. If a request times out and nothing was received in the
meantime, the connection is considered dead and is closed.

The adds of one turn of the event loop share a request, whatever their ledgers are (R23).

A firewall may drop an idle connection and silently discard later packets. So requests sent after an
idle period are kept until any frame arrives. If none arrives soon, they are sent again on a new
connection. Bookies accept duplicate requests.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable, Sequence
from enum import Enum
from typing import Final, NamedTuple

from ledger.add_frames import (
    AddList,
    OnStatuses,
    decode_add_records_reply,
    encode_add_records,
)
from ledger.handshake import (
    NONCE_BYTES,
    ClientHandshake,
    HandshakeState,
)
from ledger.limits import BookieClientLimits
from ledger.wire import (
    AddRequest,
    Kind,
    OnStatus,
    ReadLacReply,
    ReadReply,
    Status,
    decode_read_lac_reply,
    decode_read_reply,
    peek,
)
from magnetar.errors import ConnectionFailed, InvalidFrame, MagnetarError, NotSupported
from magnetar.ids import BookieId
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Address, Buffer, FrameLink, Network
from metadata.cluster import ClusterKeys
from serverlib.next_turn import report_exception

REQUEST_BYTES: Final = 256 << 10
"""A request takes no more adds once its bodies have this size."""
REQUEST_ADDS: Final = 1_024

_log = logging.getLogger(__name__)


class LinkState(Enum):
    """The state of a connection. The module docstring shows the transitions."""

    IDLE = "idle"
    CONNECTING = "connecting"
    READY = "ready"
    BACKOFF = "backoff"
    CLOSED = "closed"


class _Adds:
    """The adds of one request, in lists that each have a callback."""

    __slots__ = ("callbacks", "count", "deadline_s", "lists", "size_bytes")

    def __init__(self) -> None:
        self.lists: list[AddList] = []
        self.callbacks: list[OnStatuses] = []
        self.count = 0
        self.size_bytes = 0
        self.deadline_s = 0.0

    def append(self, adds: AddList, on_statuses: OnStatuses) -> None:
        self.lists.append(adds)
        self.callbacks.append(on_statuses)
        self.count += len(adds.requests)
        self.size_bytes += adds.size_bytes

    def complete(self, statuses: Sequence[Status]) -> None:
        """Call each callback. One that raises does not keep the others from their replies."""
        end = 0
        for adds, on_statuses in zip(self.lists, self.callbacks, strict=True):
            try:
                on_statuses(statuses[end : (end := end + len(adds.requests))])
            except Exception as error:
                report_exception(error)

    def fail(self, status: Status) -> None:
        self.complete([status] * self.count)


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
        self._adds: dict[int, _Adds] = {}
        self._reads: dict[int, _PendingRead | _PendingReadLac] = {}
        self._early: dict[int, Sequence[Buffer]] = {}
        """The frames for the next connection, by their request ids."""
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
        self._unsent = _Adds()
        self._is_send_due = False
        self.unreachable = False
        """Whether the last attempt to connect failed."""
        self._opened: asyncio.Future[None] | None = None
        self._task: asyncio.Task[None] | None = None

    # -- requests ------------------------------------------------------------------------------

    def next_request_id(self) -> int:
        """Return the id for a read, which follows all adds that were submitted before."""
        self.send_adds()
        self._request_id += 1
        return self._request_id

    @property
    def has_pending(self) -> bool:
        """Whether any request is waiting for its reply."""
        return bool(self._adds or self._reads or self._unsent.count)

    def submit_add(self, request: AddRequest, on_reply: OnStatus) -> None:
        """Send an add in the next turn. If it cannot be sent, it gets UNKNOWN or OVERLOADED."""
        self.queue_adds(AddList([request]), lambda statuses: on_reply(statuses[0]))
        if not self._is_send_due:
            self._is_send_due = True
            asyncio.get_running_loop().call_soon(self._end_turn)

    def _end_turn(self) -> None:
        self._is_send_due = False
        self.send_adds()

    def queue_adds(self, adds: AddList, on_statuses: OnStatuses) -> None:
        """Put adds into the next request. The caller must then call `send_adds`."""
        unsent = self._unsent
        unsent.append(adds, on_statuses)
        if unsent.size_bytes >= REQUEST_BYTES or unsent.count >= REQUEST_ADDS:
            self.send_adds()

    def send_adds(self) -> None:
        adds = self._unsent
        if not adds.count:
            return
        self._unsent = _Adds()
        if (refusal := self._refusal(adds.size_bytes)) is not None:
            asyncio.get_running_loop().call_soon(adds.fail, refusal)
            return
        now_s = self._clock.monotonic_s()
        adds.deadline_s = now_s + self._limits.add_timeout_s
        request_id = self._request_id = self._request_id + 1
        self._adds[request_id] = adds
        frame = encode_add_records(request_id, adds.lists)
        self._send(request_id, frame, adds.size_bytes, now_s, is_last=True)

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
        self._send(request_id, (frame,), len(frame), now_s)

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
        self._send(request_id, (frame,), len(frame), now_s)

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

    def _send(
        self,
        request_id: int,
        frame: Sequence[Buffer],
        size_bytes: int,
        now_s: float,
        *,
        is_last: bool = False,
    ) -> None:
        """Send a frame or keep it. With `is_last`, do not wait for more frames in this turn."""
        if self.state is LinkState.READY:
            assert self._link is not None
            (self._link.send_now if is_last else self._link.send)(*frame)
            if self._probe_started_s is None:
                if now_s - self._last_received_s < self._limits.idle_s:
                    return
                self._probe_started_s = now_s
        self._early[request_id] = frame
        self._early_bytes += size_bytes

    # -- opening -------------------------------------------------------------------------------

    async def _connect(self, connection: int) -> None:
        try:
            await self._open(connection)
        except (MagnetarError, OSError, TimeoutError) as error:
            level = logging.WARNING if isinstance(error, NotSupported) else logging.INFO
            _log.log(level, "cannot connect to bookie %s: %s", self._bookie, error)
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
        async with asyncio.timeout(timeout_s):
            await opened
        if connection == self._connection:  # it may have been lost in the same turn of the loop
            self._ready()

    def _ready(self) -> None:
        assert self._link is not None
        self.state, self.unreachable = LinkState.READY, False
        self._backoff_s = 0.0
        early = self._early
        self._mark_alive()
        for request_id, frame in early.items():
            self._send(request_id, frame, sum(map(len, frame)), self._last_received_s)

    def _mark_alive(self) -> None:
        """Record that a frame arrived, and discard the requests that were kept for resending."""
        self._last_received_s = self._clock.monotonic_s()
        self._probe_started_s = None
        self._early, self._early_bytes = {}, 0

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
        if kind == Kind.ADD_RECORDS_REPLY:
            self._complete_adds(request_id, decode_add_records_reply(frame))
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

    def _complete_adds(self, request_id: int, statuses: Sequence[Status]) -> None:
        if (adds := self._adds.get(request_id)) is None:
            return
        if len(statuses) != adds.count:
            raise InvalidFrame(
                f"invalid add reply: it has {len(statuses)} statuses for {adds.count} adds"
            )
        del self._adds[request_id]
        adds.complete(statuses)

    def sweep(self, now_s: float) -> None:
        """Complete each timed-out request with UNKNOWN, and close the connection if it is dead."""
        since_s = self._probe_started_s
        if since_s is not None and now_s - since_s >= self._limits.ping_timeout_s:
            self._replace()
        expired = False
        while self._adds:
            request_id = next(iter(self._adds))
            if self._adds[request_id].deadline_s > now_s:
                break
            expired = True
            self._adds.pop(request_id).fail(Status.UNKNOWN)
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
        link, self._link = self._link, None
        if link is not None:
            link.close()
        opened, self._opened, self._handshake = self._opened, None, None
        if opened is not None and not opened.done():
            with contextlib.suppress(asyncio.InvalidStateError):
                opened.set_exception(
                    ConnectionFailed(f"the connection to bookie {self._bookie} was lost")
                )
                opened.exception()
        self._early, self._early_bytes, self._probe_started_s = {}, 0, None
        adds, self._adds = self._adds, {}
        reads, self._reads = self._reads, {}
        soon = asyncio.get_running_loop().call_soon
        for request in adds.values():
            soon(request.fail, Status.UNKNOWN)
        for read in reads.values():
            soon(_fail_read, read)


def _fail_read(read: _PendingRead | _PendingReadLac) -> None:
    if isinstance(read, _PendingRead):
        read.on_reply(ReadReply(Status.UNKNOWN))
    else:
        read.on_reply(ReadLacReply(Status.UNKNOWN))
