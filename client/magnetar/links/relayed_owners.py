"""Topic owners that this client can reach only through another broker."""

from __future__ import annotations

from typing import Final

from magnetar.runtime.clock import Clock
from magnetar.runtime.recent import Recent

REMEMBERED_S: Final = 300.0
"""The time after which the owner's own address is tried again."""
MAX_REMEMBERED: Final = 1_000


class RelayedOwners(Recent):
    """Addresses of brokers that must be reached through a relay."""

    def __init__(self, clock: Clock) -> None:
        super().__init__(clock, REMEMBERED_S, MAX_REMEMBERED)
