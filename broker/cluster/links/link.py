"""Finds the owner of a topic, and keeps a stream to it until the link ends."""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final

from broker.cluster.links.deliveries import decode_deliveries
from broker.cluster.links.link_pb2 import Empty, Open, Request, Response
from broker.cluster.links.session import LinkSession, OpenLink, Stream
from broker.cluster.links.unencoded import Unencoded
from broker.settings import ExchangeLimits
from magnetar.errors import (
    AlreadyClosed,
    ConnectionFailed,
    InvalidArgument,
    MagnetarError,
    NotSupported,
    ResourceInUse,
    ResourceNotFound,
    TopicNotFound,
)
from magnetar.links.backoff import Backoff
from magnetar.runtime.clock import Clock
from magnetar.wire.broker_pb2 import Error
from magnetar.wire.errors import to_exception
from serverlib.runtime.cycles import free_when_unused

PING_S: Final = 2.0
MAX_MISSED_PINGS: Final = 3
_IDLE: Final = "the link was not used for a while; try again"
_FINAL: Final = (TopicNotFound, ResourceNotFound, ResourceInUse, InvalidArgument, NotSupported)

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class LinkContext:
    """What the links of one broker share."""

    limits: ExchangeLimits
    clock: Clock
    random: Random
    connect: OpenLink
    """The empty address means this broker."""


OnResponse = Callable[[Response | MagnetarError], None]


class Link(ABC):
    """A stream to a topic's owner, which is opened again when it breaks or the topic moves.

    Requests without a response are sent again on the new stream, so they must be safe to repeat.
    """

    def __init__(self, context: LinkContext, on_closed: Callable[[], None]) -> None:
        self.context = context
        self.error: MagnetarError | None = None
        """Why the link has ended."""
        self.is_open = False
        """Whether an owner has accepted the current stream."""
        self.opened_s = 0.0
        """When the request to open the current stream was sent."""
        self._on_closed = on_closed
        self._stream: Stream | None = None
        self._pending: dict[int, tuple[Request, OnResponse]] = {}
        self._last_id = self._missed_pings = 0
        self._used_s = context.clock.monotonic_s()
        self._task = asyncio.get_running_loop().create_task(self._run(), name="link")

    @abstractmethod
    async def find_owner(self, unreachable: str) -> str:
        """Return the owner's address, or "" for this broker."""

    @abstractmethod
    def opening(self) -> Open:
        """Return the first request of a new stream."""

    @abstractmethod
    def opened(self, response: Response) -> None:
        """Handle an owner's acceptance. The pending requests have been sent again."""

    @abstractmethod
    def ended(self, error: MagnetarError) -> None:
        """Handle the end of the link. The pending requests have already failed with `error`."""

    def received(self, response: Response) -> None:  # noqa: B027
        """Handle a response that has neither a request nor deliveries."""

    def delivered(self, response: Unencoded) -> None:  # noqa: B027
        """Handle deliveries, or anything else that an owner in this process has not encoded."""

    def broken(self, error: MagnetarError) -> None:  # noqa: B027
        """Handle the end of a stream that an owner had accepted."""

    @property
    def is_busy(self) -> bool:
        """Whether the link has work. One without work closes after `limits.idle_s`."""
        return bool(self._pending)

    def is_final(self, error: MagnetarError) -> bool:
        """Return whether an error ends the link. After any other, it opens a new stream."""
        return isinstance(error, _FINAL)

    async def before_end(self, error: MagnetarError) -> MagnetarError:
        """Return the error with which to end after a final one."""
        return error

    def touch(self) -> None:
        """Restart the idle timeout."""
        self._used_s = self.context.clock.monotonic_s()

    def send(self, request: Request) -> None:
        """Send a request once, without waiting for a response. Drop it if the link is not open."""
        if self.is_open and self._stream is not None:
            self._stream.send(request)

    def offer(self, request: object) -> bool:
        """Let an owner in this process handle an unencoded request now, or return False."""
        return isinstance(self._stream, LinkSession) and self._stream.offer(request)

    def request(self, request: Request, on_response: OnResponse) -> int:
        """Send a request now or when the link is open, and return its id."""
        if self.error is not None:
            on_response(self.error)
            return 0
        request.id = self._last_id = self._last_id + 1
        self._pending[request.id] = request, on_response
        self.send(request)
        return request.id

    def is_pending(self, request_id: int) -> bool:
        """Return whether a request still waits for its response."""
        return request_id in self._pending

    def forget(self, request_id: int) -> None:
        """Stop repeating a request, and ignore its response."""
        self._pending.pop(request_id, None)

    async def call(self, request: Request) -> Response:
        """Return the response, or raise its error. Cancelling the call stops its repetition."""
        result: asyncio.Future[Response | MagnetarError] = (
            asyncio.get_running_loop().create_future()
        )
        request_id = self.request(
            request, lambda x: None if result.done() else result.set_result(x)
        )
        try:
            response = await result
        finally:
            self.forget(request_id)
            self.touch()
        if isinstance(response, MagnetarError):
            raise response
        return response

    def close(self, error: MagnetarError | None = None) -> None:
        """End the link, and fail its pending requests with `error` or AlreadyClosed."""
        if self.error is None:
            self.error = error = error or AlreadyClosed("the broker is stopping; use another one")
            self._task.cancel()
            self._close_stream()
            self._on_closed()
            pending, self._pending = self._pending, {}
            for _, on_response in pending.values():
                on_response(error)
            self.ended(error)
            free_when_unused(self)

    def _close_stream(self) -> None:
        stream, self._stream, self.is_open = self._stream, None, False
        if stream is not None:
            stream.close()

    async def _run(self) -> None:
        clock, backoff, unreachable = self.context.clock, Backoff(self.context.random, 0.02), ""
        while not self._is_idle():
            address = ""
            try:
                address = await self.find_owner(unreachable)
                error = await self._use_stream(address)
            except MagnetarError as failure:
                error = failure
            except Exception:
                _log.exception("a link between brokers failed")
                error = ConnectionFailed("a link failed; see the broker's log")
            was_open = self.is_open
            self._close_stream()
            free_when_unused(error)
            if was_open:
                backoff.reset()
                self.broken(error)
            if self.is_final(error):
                self.close(await self.before_end(error))
                return
            _log.debug("a link to %s has to be opened again: %s", address or "this broker", error)
            unreachable = "" if error.from_broker else address
            await clock.sleep(backoff.next_s())
        self.close(AlreadyClosed(_IDLE))

    def _is_idle(self) -> bool:
        if self.is_busy:
            self.touch()
        return self.context.clock.monotonic_s() - self._used_s >= self.context.limits.idle_s

    async def _use_stream(self, address: str) -> MagnetarError:
        broken: asyncio.Future[MagnetarError] = asyncio.get_running_loop().create_future()
        open_id = self._last_id = self._last_id + 1

        def on_broken(error: MagnetarError) -> None:
            if not broken.done():
                broken.set_result(error)

        def on_response(response: Response | Unencoded) -> None:
            if broken.done() or self.error is not None:
                return
            self._missed_pings = 0
            if not isinstance(response, Response):
                self.delivered(response)
                return
            error = to_exception(Error.FromString(response.error)) if response.error else None
            if error is not None and response.id in (0, open_id):
                on_broken(error)
            elif response.id == open_id:
                self.is_open = True
                for request, _ in self._pending.values():
                    self.send(request)
                self.opened(response)
            elif response.deliveries:
                self.delivered(decode_deliveries(response))
            elif not response.id:
                self.received(response)
            elif (pending := self._pending.pop(response.id, None)) is not None:
                pending[1](error or response)

        self._stream = stream = self.context.connect(address, on_response, on_broken)
        self.opened_s, self._missed_pings = self.context.clock.monotonic_s(), 0
        stream.send(Request(id=open_id, open=self.opening()))
        while not (await asyncio.wait([broken], timeout=PING_S))[0]:
            if self._is_idle():
                self.close(AlreadyClosed(_IDLE))
            elif address and self._missed_pings >= MAX_MISSED_PINGS:
                on_broken(ConnectionFailed(f"the broker at {address} does not respond"))
            elif address:
                self._missed_pings += 1
                stream.send(Request(ping=Empty()))
        return broken.result()
