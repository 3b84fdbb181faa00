"""Limits repeated log messages, such as those about clients that connect to the wrong port."""

from __future__ import annotations

from typing import Final

from magnetar.runtime.clock import SystemClock
from magnetar.runtime.recent import Recent

QUIET_S: Final = 60.0
MAX_KNOWN: Final = 1_000


class LogThrottle(Recent):
    """Allows one log message per host per minute."""

    def __init__(self) -> None:
        super().__init__(SystemClock(), QUIET_S, MAX_KNOWN)

    def should_log(self, host: str) -> bool:
        """Return whether a message about this host may be logged now.

        A result of True uses up the host's allowance, so the caller should then log the message.
        """
        if host in self:
            return False
        self.add(host)
        return True
