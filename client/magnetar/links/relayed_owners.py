"""Topic owners that this client can reach only through another broker."""

from typing import Final

from cachetools import TTLCache

from magnetar.runtime.clock import Clock

REMEMBERED_S: Final = 300.0
"""How long a broker is reached through a relay before a direct connection is tried again."""
MAX_REMEMBERED: Final = 1_000


class RelayedOwners(TTLCache[str, None]):
    """The addresses of brokers that this client can reach only through another broker."""

    def __init__(self, clock: Clock) -> None:
        super().__init__(MAX_REMEMBERED, REMEMBERED_S, clock.monotonic_s)
