"""Renews the credentials of open streams, so that they outlive a token or certificate."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from itertools import batched
from typing import Any, Final

from magnetar.links.stream import when_done
from magnetar.runtime.clock import Clock
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.errors import to_exception
from magnetar.wire.renewal import MAX_STREAMS_PER_RENEWAL, STREAM_ID_HEADER, VALID_MS_HEADER

MIN_PAUSE_S: Final = 0.1
MAX_PAUSE_S: Final = 30.0
PAUSE_SHARE: Final = 1 / 3
"""How long to wait before checking for renewed credentials.

The wait is this fraction of the time until the current credentials expire.
"""

Presented = tuple[str, bytes]
"""An `authorization` header and a client certificate."""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Stream:
    presented: Presented = field(repr=False)
    ends_s: float


@dataclass(slots=True)
class _Address:
    streams: dict[str, _Stream] = field(default_factory=dict)
    due_s: float = math.inf
    pause: asyncio.Future[None] | None = None
    problem: str = ""


class Renewals:
    """Renews the credentials of a client's open streams.

    The function `current` returns the client's current credentials. The function `call` sends a
    renewal request to a broker, and `on_failure` gets the error of one that fails.
    """

    def __init__(
        self,
        clock: Clock,
        current: Callable[[], Awaitable[Presented]],
        call: Callable[[str, bytes, Presented], Awaitable[bytes]],
        on_failure: Callable[[Exception], object],
    ) -> None:
        self._on_failure = on_failure
        self._clock = clock
        self._current = current
        self._call = call
        self._addresses: dict[str, _Address] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def follow(self, address: str, call: Any, presented: Presented) -> None:
        """Keep renewing the credentials of a streaming call, if its broker supports renewal."""
        if any(presented):
            self._start(self._add(address, call, presented))

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work, name="magnetar renewal of credentials")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _add(self, address: str, call: Any, presented: Presented) -> None:
        headers = dict(tuple(await call.initial_metadata() or ()))
        stream_id = headers.get(STREAM_ID_HEADER)
        if not stream_id or call.done():
            return
        if (at := self._addresses.get(address)) is None:
            at = self._addresses[address] = _Address()
            self._start(self._run(address, at))
        stream = _Stream(presented, self._ends_s(int(headers.get(VALID_MS_HEADER, 0))))
        at.streams[stream_id] = stream
        when_done(call, lambda _: at.streams.pop(stream_id, None))
        if (due_s := self._due_s(stream)) < at.due_s:
            at.due_s = due_s
            if at.pause is not None:
                at.pause.cancel()

    async def _run(self, address: str, at: _Address) -> None:
        try:
            while at.streams:
                at.pause = pause = asyncio.ensure_future(
                    self._clock.sleep(max(at.due_s - self._clock.monotonic_s(), 0))
                )
                await asyncio.wait([pause])
                if not pause.cancelled() and at.streams:
                    await self._try_renewing(address, at)
                    at.due_s = min(map(self._due_s, at.streams.values()), default=math.inf)
        finally:
            del self._addresses[address]
            if at.pause is not None:
                at.pause.cancel()

    async def _try_renewing(self, address: str, at: _Address) -> None:
        try:
            problem = await self._renew(address, at.streams)
        except Exception as error:  # including errors from the application's token function
            self._on_failure(error)
            problem = repr(error)
        if problem and problem != at.problem and at.streams:
            _log.warning("cannot renew credentials at %s; trying again: %s", address, problem)
        at.problem = problem

    async def _renew(self, address: str, streams: dict[str, _Stream]) -> str:
        """Send the current credentials to the broker, for each stream that still uses older
        credentials.

        Returns the broker's reason if it refuses a renewal, and otherwise "".
        """
        presented, problem = await self._current(), ""
        outdated = [name for name, stream in streams.items() if stream.presented != presented]
        for stream_ids in batched(outdated, MAX_STREAMS_PER_RENEWAL, strict=False):
            request = pb.RenewCredentialsRequest(stream_ids=stream_ids).SerializeToString()
            reply = pb.RenewCredentialsReply.FromString(
                await self._call(address, request, presented)
            )
            if reply.HasField("error"):
                raise to_exception(reply.error)
            for stream_id in streams.keys() & stream_ids:
                if stream_id in reply.refused:
                    problem = reply.refused[stream_id]
                else:
                    streams[stream_id] = _Stream(presented, self._ends_s(reply.valid_ms))
        return problem

    def _ends_s(self, valid_ms: int) -> float:
        return self._clock.monotonic_s() + (valid_ms / 1000 or math.inf)

    def _due_s(self, stream: _Stream) -> float:
        """Return the monotonic time at which to check for new credentials for the stream.

        Checks are most frequent around the time when the credentials expire. They continue after
        that time, because a broker may be configured to keep such a stream open and only log the
        violation.
        """
        now_s = self._clock.monotonic_s()
        return now_s + min(max(abs(stream.ends_s - now_s) * PAUSE_SHARE, MIN_PAUSE_S), MAX_PAUSE_S)
