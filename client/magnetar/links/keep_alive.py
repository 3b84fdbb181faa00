"""Keeps a stream active in both directions, and notices a broker that hangs.

Proxies and load balancers close a stream that is idle for a while, often for a minute. And a
process that hangs may still answer the transport's own pings. So both sides send an empty frame at
an interval, whatever else they send.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator
from typing import Any, Final, NoReturn

from magnetar.links.connection import LinkLost, Stream
from magnetar.runtime.clock import Clock

SILENT_INTERVALS: Final = 3
"""Intervals without a frame after which the broker is asked whether it still responds."""
RESPONSE_INTERVALS: Final = 1.5
"""Time to answer. It is generous, because reconnecting would slow a busy broker down further."""
MAX_SILENT_INTERVALS: Final = 8
"""Intervals without a frame after which the stream is replaced, even if the broker responds."""
LATE_SHARE: Final = 0.25
LATE_S: Final = 0.1
"""An interval that ends later than both together is ignored: this program was busy."""

Watchdog = Coroutine[Any, Any, NoReturn]


class KeepAlive:
    """The keep-alive of one producer or consumer. When an empty frame is `due`, it calls `wake`."""

    def __init__(self, clock: Clock, wake: Callable[[], None]) -> None:
        self._clock = clock
        self._wake = wake
        self._interval_ms = 0
        self.due = False

    def set_interval(self, interval_ms: int) -> None:
        """Set the interval that the broker confirmed for a new stream; 0: it sends no frames."""
        self._interval_ms = interval_ms
        self.due = False

    def take_due(self) -> bool:
        """Whether the caller must send an empty frame now; resets `due`."""
        due, self.due = self.due, False
        return due

    def watch(self, stream: Stream) -> Iterator[Watchdog]:
        """See `watching`."""
        return watching(stream, self._clock, self._interval_ms, self._tick)

    def _tick(self) -> None:
        self.due = True
        self._wake()


def watching(
    stream: Stream, clock: Clock, interval_ms: int, tick: Callable[[], None] = lambda: None
) -> Iterator[Watchdog]:
    """A coroutine that raises LinkLost when the broker hangs; none if it sends no keep-alives."""
    if interval_ms:
        yield _until_silent(stream, clock, interval_ms, tick)


async def _until_silent(
    stream: Stream, clock: Clock, interval_ms: int, tick: Callable[[], None]
) -> NoReturn:
    """Raise LinkLost when the broker hangs; call `tick` after each interval.

    Only intervals count that ended on time. A program that blocks its event loop, or has more to
    do than it can, reads late what came in time; to leave a broker for that would make it worse.
    """
    interval_s = interval_ms / 1000
    frames_read, silent = stream.frames_read, 0
    while True:
        began_s = clock.monotonic_s()
        await clock.sleep(interval_s)
        tick()
        late_s = clock.monotonic_s() - began_s - interval_s
        late = late_s > LATE_SHARE * interval_s + LATE_S
        if late or stream.frames_read != frames_read:
            frames_read, silent = stream.frames_read, 0
            continue
        silent += 1
        if silent >= MAX_SILENT_INTERVALS or (
            silent >= SILENT_INTERVALS
            and not await stream.broker_responds(RESPONSE_INTERVALS * interval_s)
            and stream.frames_read == frames_read
        ):
            raise LinkLost(
                f"{stream.address}: no data for {silent * interval_s:g} s, although the broker"
                f" sends some every {interval_s:g} s; the broker or the connection hangs"
            )
