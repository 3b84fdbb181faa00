"""Peers that came to the wrong port: a line in the log for each, once a minute at most."""

from __future__ import annotations

from typing import Final

from magnetar.runtime.clock import SystemClock
from magnetar.runtime.recent import Recent

QUIET_S: Final = 60.0
MAX_KNOWN: Final = 1_000


class LogThrottle(Recent):
    """Hosts that were logged lately."""

    def __init__(self) -> None:
        super().__init__(SystemClock(), QUIET_S, MAX_KNOWN)

    def should_log(self, host: str) -> bool:
        """Whether to log it now."""
        if host in self:
            return False
        self.add(host)
        return True
