"""The timeout for a reply, which on a slow link waits behind the messages that were sent before."""

import asyncio
from types import TracebackType

from magnetar.links.stream import Stream


class ReplyTimeout:
    """A timeout that pauses while the broker's frames wait for a link that delivers."""

    def __init__(self, stream: Stream | None, timeout_s: float) -> None:
        self._stream = stream
        self._timeout_s = timeout_s
        self._timeout = asyncio.timeout(None)

    async def __aenter__(self) -> None:
        await self._timeout.__aenter__()
        self._check_after(self._timeout_s)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._timer.cancel()
        await self._timeout.__aexit__(kind, error, traceback)

    def _waited_s(self) -> float:
        return 0.0 if self._stream is None else self._stream.broker_waited_s

    def _check_after(self, delay_s: float) -> None:
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._check, self._waited_s())

    def _check(self, counted_s: float) -> None:
        if (paused_s := self._waited_s() - counted_s) > 0:
            self._check_after(paused_s)
        else:
            self._timeout.reschedule(asyncio.get_running_loop().time())
