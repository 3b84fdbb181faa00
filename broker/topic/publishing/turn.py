"""What all topics of a broker share within one turn of the event loop."""

import logging

from broker.topic.publishing import producer
from magnetar.runtime.clock import Clock
from serverlib.next_turn import NextTurn

_receipt_log = logging.getLogger(producer.__name__)


class PublishTurn:
    """The first batch of a turn calls `begin`, which finds these values for all of them."""

    __slots__ = (
        "_clock",
        "began_ms",
        "began_s",
        "has_begun",
        "logs_receipts",
        "next",
    )

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.next = NextTurn()
        """Sends the receipts of all topics, and wakes their subscriptions."""
        self.has_begun = False
        self.began_s = 0.0
        self.began_ms = 0
        """The same moment on the wall clock."""
        self.logs_receipts = False

    def begin(self) -> None:
        self.has_begun = True
        self.began_s = self._clock.monotonic_s()
        self.began_ms = self._clock.wall_ms()
        self.logs_receipts = _receipt_log.isEnabledFor(logging.DEBUG)
        self.next.call(self._end)

    def _end(self) -> None:
        self.has_begun = False
