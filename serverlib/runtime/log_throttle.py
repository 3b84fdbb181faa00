"""Limits repeated log messages, such as those about clients that connect to the wrong port."""

from typing import Final

from cachetools import TTLCache

QUIET_S: Final = 60.0
MAX_KNOWN: Final = 1_000


class LogThrottle:
    """Allows one log message per host per minute."""

    def __init__(self) -> None:
        self._logged = TTLCache[str, None](MAX_KNOWN, QUIET_S)

    def should_log(self, host: str) -> bool:
        """Return whether a message about this host may be logged now.

        A result of True uses up the host's allowance, so the caller should then log the message.
        """
        if host in self._logged:
            return False
        self._logged[host] = None
        return True
