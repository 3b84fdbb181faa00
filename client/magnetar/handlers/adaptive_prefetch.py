"""Keeps a listener of a shared subscription from holding messages that others could handle."""

import asyncio
from typing import Final

from magnetar.handlers.handler_speed import HandlerSpeed
from magnetar.receiving.consuming import Consumer
from magnetar.runtime.clock import Clock

CHECK_INTERVAL_S: Final = 0.25
EXCESS_FACTOR: Final = 2
"""Messages go back only if there are this many times too many, since the speed always varies."""


class AdaptivePrefetch:
    """Fits one consumer's prefetch to the speed of its handler, and gives back the excess."""

    def __init__(self, consumer: Consumer, *, concurrency: int, batch: int, clock: Clock) -> None:
        self._consumer = consumer
        self._now_s = clock.monotonic_s
        self._speed = HandlerSpeed(concurrency, batch)
        self._limit = -1
        self._is_at_maximum = False
        self._timer: asyncio.TimerHandle | None = None
        self._apply()

    def run_began(self) -> None:
        self._speed.began(self._now_s())
        if not self._is_at_maximum:
            self._apply()
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(CHECK_INTERVAL_S, self._check)

    def run_ended(self, calls: int) -> None:
        self._speed.ended(self._now_s(), calls)
        if not self._is_at_maximum:
            self._apply()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _apply(self) -> None:
        self._is_at_maximum = self._speed.is_at_maximum
        if (wanted := self._speed.wanted) != self._limit:
            self._limit = wanted
            self._consumer._limit_prefetch(wanted)

    def _check(self) -> None:
        self._timer = None
        if self._speed.running and not self._consumer.closed:
            self._speed.estimate(self._now_s())
            self._apply()
            self._consumer._give_back_above(EXCESS_FACTOR * self._limit)
            self._timer = asyncio.get_running_loop().call_later(CHECK_INTERVAL_S, self._check)
