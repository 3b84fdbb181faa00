"""Keeps a gRPC call active in both directions, and detects a hung broker.

The client and the broker each send an empty frame at a fixed interval, regardless of other traffic.
The frames keep proxies and load balancers from closing the call as idle. Missing frames also
reveal a hung broker, which may still respond to transport-level pings.
"""

from collections.abc import Callable, Coroutine, Iterator
from typing import Any, Final, NoReturn

from magnetar.links.stream import LinkLost, Stream
from magnetar.runtime.clock import Clock

SILENT_INTERVALS: Final = 3
"""After this many keep-alive intervals without a frame, the client checks whether the broker still
responds.
"""
RESPONSE_INTERVALS: Final = 1.5
"""How long the broker has to respond to a liveness check, in keep-alive intervals.

The timeout is generous because a slow broker may only be busy, and a reconnect would add to its
load.
"""
MAX_SILENT_INTERVALS: Final = 8
"""After this many keep-alive intervals without a frame, the client replaces a stream even if the
broker responds to other calls.
"""
LATE_SHARE: Final = 0.25
LATE_S: Final = 0.1
"""The fixed part of the tolerance for a late keep-alive timer.

The full tolerance is `LATE_S + LATE_SHARE * interval`. A timer that fires even later shows that the
client itself was stalled. The client then does not treat missing frames as a sign of a hung broker.
"""

Watchdog = Coroutine[Any, Any, NoReturn]


class KeepAlive:
    """The keep-alive timer of one producer or consumer.

    It sets `due` and calls `wake` whenever an empty frame must be sent.
    """

    def __init__(self, clock: Clock, wake: Callable[[], None]) -> None:
        self._clock = clock
        self._wake = wake
        self._interval_ms = 0
        self.due = False

    def set_interval(self, interval_ms: int) -> None:
        """Set the interval that the broker confirmed for a new stream. 0 disables keep-alives."""
        self._interval_ms = interval_ms
        self.due = False

    def take_due(self) -> bool:
        """Return whether the caller must send an empty frame now, and reset `due`."""
        due, self.due = self.due, False
        return due

    def watch(self, stream: Stream) -> Iterator[Watchdog]:
        """Yield a coroutine that runs the timer and raises LinkLost if the broker hangs."""
        return watching(stream, self._clock, self._interval_ms, self._tick)

    def _tick(self) -> None:
        self.due = True
        self._wake()


def watching(
    stream: Stream, clock: Clock, interval_ms: int, tick: Callable[[], None] = lambda: None
) -> Iterator[Watchdog]:
    """Yield a watchdog coroutine that raises LinkLost if the broker hangs.

    Yields nothing if `interval_ms` is 0.
    """
    if interval_ms:
        yield _until_silent(stream, clock, interval_ms, tick)


def _heard(stream: Stream) -> tuple[int, float]:
    """Return a value that changes with each frame, and while a slow link delays the next one."""
    return stream.frames_read, stream.broker_waited_s


async def _until_silent(
    stream: Stream, clock: Clock, interval_ms: int, tick: Callable[[], None]
) -> NoReturn:
    """Call `tick` after each keep-alive interval, and raise LinkLost if the broker hangs.

    If the timer fires late, missing frames are not blamed on the broker. A late timer means that
    this program's event loop is blocked or overloaded, so frames may have arrived without being
    read. Reconnecting would only add to the load.
    """
    interval_s = interval_ms / 1000
    heard, silent = _heard(stream), 0
    while True:
        began_s = clock.monotonic_s()
        await clock.sleep(interval_s)
        tick()
        late_s = clock.monotonic_s() - began_s - interval_s
        late = late_s > LATE_SHARE * interval_s + LATE_S
        if late or _heard(stream) != heard:
            heard, silent = _heard(stream), 0
            continue
        silent += 1
        if silent >= MAX_SILENT_INTERVALS or (
            silent >= SILENT_INTERVALS
            and not await stream.broker_responds(RESPONSE_INTERVALS * interval_s)
            and _heard(stream) == heard
        ):
            raise LinkLost(
                f"{stream.address}: the broker or the connection hangs: no data for"
                f" {silent * interval_s:g} s (expected a keep-alive every {interval_s:g} s)"
            )
