"""One connection to a served metadata store: sends requests and matches the replies."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from magnetar.errors import ConnectionLoss, InvalidFrame, MagnetarError
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Address, FrameLink, Network
from metadata.served.wire import (
    LOGIN_KINDS,
    NO_REQUEST,
    ErrorCode,
    Reply,
    ReplyKind,
    Request,
    RequestKind,
    decode_reply,
    encode_request,
    error_of,
)

_NO_PROOF: Final = (ErrorCode.SESSION_EXPIRED, ErrorCode.CONNECTION_LOSS, ErrorCode.UNAUTHORIZED)
"""The error codes that the server can return even if the client's session has ended.

Any other response proves that the session is alive.
"""


@dataclass(slots=True)
class _PendingRequest:
    sent_s: float
    response: asyncio.Future[Reply] | None
    in_session: bool


class ServedLink:
    """One connection to the metadata server.

    Each reconnect uses a new instance, so that a late reply on the old connection cannot be matched
    to a new request.
    """

    def __init__(
        self, clock: Clock, on_event: Callable[[str], None], on_proof: Callable[[float], None]
    ) -> None:
        """Create an unopened connection to the metadata server.

        `on_event` receives the path of each watch event. `on_proof` is called whenever a response
        proves that the session is alive, and receives the time when the request was sent.
        """
        self.refusal: MagnetarError | None = None
        self._clock = clock
        self._on_event = on_event
        self._on_proof = on_proof
        self._link: FrameLink | None = None
        self._waiting: dict[int, _PendingRequest] = {}
        self._last_request_id = NO_REQUEST
        self._closed = asyncio.Event()

    async def open(self, network: Network, address: Address, timeout_s: float) -> None:
        """Connect to the server. Raises ConnectionFailed."""
        self._link = await network.connect(address, self._on_frame, self._on_closed, timeout_s)

    @property
    def is_closed(self) -> bool:
        return self._closed.is_set()

    async def wait_closed(self, timeout_s: float) -> None:
        """Wait until the connection closes, or until `timeout_s` seconds have passed."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._closed.wait()
        except TimeoutError:
            return

    def next_request_id(self) -> int:
        self._last_request_id += 1
        return self._last_request_id

    def send(self, kind: RequestKind, path: str = "") -> None:
        """Send a request without waiting for its response.

        The response is used only as evidence that the session is alive.
        """
        self._send(Request(kind, self.next_request_id(), path), None)

    async def call(self, kind: RequestKind) -> Reply:
        return await self.exchange(Request(kind, self.next_request_id()))

    async def exchange(self, request: Request) -> Reply:
        """Send a request and return its reply.

        Raises the error that the server returned, or the error that closed the connection.
        """
        response: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        self._send(request, response)
        try:
            return await response
        finally:
            # A late response still proves that the session is alive.
            waiting = self._waiting.get(request.request_id)
            if waiting is not None:
                waiting.response = None

    def _send(self, request: Request, response: asyncio.Future[Reply] | None) -> None:
        if self._link is None or self._closed.is_set():
            if response is not None:
                response.set_exception(self.refusal or ConnectionLoss("the connection is closed"))
            return
        frame = encode_request(request)
        if request.kind is not RequestKind.UNWATCH:
            self._waiting[request.request_id] = _PendingRequest(
                self._clock.monotonic_s(), response, request.kind not in LOGIN_KINDS
            )
        self._link.send(frame)

    def _on_frame(self, frame: memoryview) -> None:
        try:
            self._handle(decode_reply(frame))
        except (InvalidFrame, UnicodeDecodeError) as error:
            self.close(InvalidFrame(f"the remote end is not a Magnetar metadata server: {error}"))

    def _handle(self, reply: Reply) -> None:
        if reply.kind is ReplyKind.EVENT:
            self._on_event(reply.body.decode())
            return
        if reply.request_id == NO_REQUEST:
            self.close(error_of(reply))
            return
        waiting = self._waiting.pop(reply.request_id, None)
        if waiting is None:
            return
        if waiting.in_session and (reply.kind is ReplyKind.OK or reply.code not in _NO_PROOF):
            self._on_proof(waiting.sent_s)
        if waiting.response is None or waiting.response.done():
            return
        if reply.kind is ReplyKind.OK:
            waiting.response.set_result(reply)
        else:
            waiting.response.set_exception(error_of(reply))

    def _on_closed(self) -> None:
        self.close(ConnectionLoss("the connection to the metadata server was lost"))

    def close(self, error: MagnetarError) -> None:
        """Close the connection, and fail all pending requests with `error`. Closing again does
        nothing.
        """
        if self._closed.is_set():
            return
        self._closed.set()
        self.refusal = error
        if self._link is not None:
            self._link.close()
        waiting, self._waiting = self._waiting, {}
        for one in waiting.values():
            if one.response is not None and not one.response.done():
                one.response.set_exception(type(error)(*error.args))
