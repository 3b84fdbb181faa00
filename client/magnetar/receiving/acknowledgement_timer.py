"""The timer that reports messages whose acknowledgement timeout has expired."""

import asyncio
from collections.abc import Callable, Iterable

from magnetar.entry import indexes_of
from magnetar.message import Message
from magnetar.receiving.acknowledgement_timeouts import AcknowledgementTimeouts
from magnetar.runtime.clock import Clock


class AcknowledgementTimer(AcknowledgementTimeouts):
    """Calls `on_timeout` with each message whose acknowledgement is overdue."""

    def __init__(
        self, timeout_s: float, clock: Clock, on_timeout: Callable[[Message], None]
    ) -> None:
        super().__init__(timeout_s)
        self._clock = clock
        self._on_timeout = on_timeout
        self._timer: asyncio.TimerHandle | None = None
        self._stopped = False

    def received(self, messages: Iterable[Message]) -> None:
        """Start the timeout of messages that were handed to the user."""
        now_s = self._clock.monotonic_s()
        for message in messages:
            self.handed_out(message.entry, 1 << message.index, now_s)
        self._arm(now_s)

    def stop(self) -> None:
        """Stop the timer permanently."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _arm(self, now_s: float) -> None:
        due_s = self.next_due_s
        if self._timer is None and due_s is not None and not self._stopped:
            self._timer = asyncio.get_running_loop().call_later(max(due_s - now_s, 0), self._report)

    def _report(self) -> None:
        self._timer = None
        now_s = self._clock.monotonic_s()
        for entry, bits in self.overdue(now_s):
            for index in indexes_of(bits):
                self._on_timeout(Message(entry, index))
        self._arm(now_s)
