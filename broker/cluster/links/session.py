"""The owner's end of a link. It handles the requests in their order."""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, NoReturn, Protocol

from broker.api.requests import OnEnded
from broker.cluster.links.link_pb2 import Open, Request, Response
from broker.cluster.links.unencoded import Unencoded
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import ConnectionFailed, MagnetarError
from magnetar.wire.errors import to_error
from serverlib.runtime.cycles import free_when_unused

Respond = Callable[[Response | Unencoded], None]
Later = Coroutine[object, object, Response]

_log = logging.getLogger(__name__)


class Handler(Protocol):
    """A feature's side of one stream at the owner."""

    async def handle(self, request: Request) -> Response | Later | None:
        """Return the response, or a coroutine that returns it while later requests are handled.

        None means that the request has no response, or that the handler sends it.
        """

    def close(self) -> None:
        """Release what the stream holds. It is called once, when the stream ends."""


class Stream(Protocol):
    """The requesting broker's end of a stream to an owner."""

    def send(self, request: Request) -> None:
        """Queue a request without blocking."""

    def close(self) -> None:
        """End the stream. Requests that were not handled yet may be lost."""


Acceptor = Callable[[Open, "LinkSession"], Awaitable[Handler]]
"""Opens the topic that a new stream asks for, and returns the handler of the stream's requests."""
OpenLink = Callable[[str, Respond, OnEnded], Stream]
"""Opens a stream to the broker at an address. The last argument is called if it breaks."""


def failure(error: MagnetarError, request_id: int = 0) -> Response:
    """Return the response with an error. Without a `request_id`, it ends the stream."""
    return Response(id=request_id, error=to_error(error).SerializeToString())


class LinkSession:
    """The owner's end of one stream. It passes the requests to a `Handler` in their order.

    Credit and the other broker's limits bound its queue of requests.
    """

    def __init__(self, respond: Respond, open_handler: Acceptor, *, is_own: bool = False) -> None:
        self.is_own = is_own
        """Whether both ends are in this process."""
        self._respond = respond
        self._open_handler = open_handler
        self._handler: Handler | None = None
        self._requests: deque[Request] = deque()
        self._arrived = Waiters()
        self._tasks: dict[asyncio.Task[Response], int] = {}
        self._is_handling = False
        self.closed = False
        self.on_release: Callable[[], None] = lambda: None
        self.handle_at_once: Callable[[Any], bool] = lambda _request: False
        """Gets what `offer` accepts, and returns False if handling that would have to wait."""
        self._spawn(self._serve())

    def send(self, request: Request) -> None:
        """Receive a request. Pings and releases bypass the queue."""
        if request.HasField("ping"):
            self.respond(Response())
        elif request.HasField("release"):  # at once, because the other broker closes next
            self.on_release()
        elif not self.offer(request):
            self._requests.append(request)
            self._arrived.wake()

    def offer(self, request: object) -> bool:
        """Handle a request now, or return False. One from this process need not be encoded."""
        if self._is_handling or self._requests or self.closed:
            return False
        try:
            return self.handle_at_once(request)
        except Exception as error:
            self._fail(error)
            return True

    def respond(self, response: Response | Unencoded) -> None:
        """Send a response, unless the session is closed."""
        if not self.closed:
            self._respond(response)

    def end(self, error: MagnetarError) -> None:
        """Send an error to the other broker, and close the session."""
        self.respond(failure(error))
        self.close()

    def close(self) -> None:
        """Drop the queued requests, cancel the running ones, and close the handler."""
        if not self.closed:
            self.closed = True
            free_when_unused(self)
            self._requests.clear()  # the cancellation takes effect only when `_serve` waits
            for task in self._tasks:
                task.cancel()
            if self._handler is not None:
                self._handler.close()

    def _spawn(self, work: Later, request_id: int = 0) -> None:
        task = asyncio.get_running_loop().create_task(work, name="link request")
        self._tasks[task] = request_id
        task.add_done_callback(self._finished)

    def _fail(self, error: BaseException) -> None:
        _log.error("a request of a link failed", exc_info=error)
        self.end(ConnectionFailed("a request failed at the topic's owner; see its log"))

    def _finished(self, task: asyncio.Task[Response]) -> None:
        request_id = self._tasks.pop(task)
        if task.cancelled():
            return
        if (error := task.exception()) is None:
            task.result().id = request_id
            self.respond(task.result())
        elif not isinstance(error, MagnetarError):
            self._fail(error)
        elif request_id:
            self.respond(failure(error, request_id))
        else:
            self.end(error)

    async def _serve(self) -> NoReturn:
        while True:
            while not self._requests:
                self._is_handling = False
                await self._arrived.wait()
            self._is_handling = True
            request = self._requests.popleft()
            if self._handler is None:
                self._handler = await self._open_handler(request.open, self)
            try:
                result = await self._handler.handle(request)
            except MagnetarError as error:
                self.respond(failure(error, request.id))
                continue
            if isinstance(result, Response):
                result.id = request.id
                self.respond(result)
            elif result is not None:
                self._spawn(result, request.id)
