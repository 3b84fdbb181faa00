"""Remembers the offsets that clients ask for, which show where one without a commit begins."""

from typing import Final

from magnetar.runtime.clock import Clock

KEPT_S: Final = 60.0
MAX_CLIENTS: Final = 256
"""The lookups of further clients replace the oldest."""


class Lookups:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._found: dict[str, tuple[int, float]] = {}

    def note(self, client: str, offset: int) -> None:
        if (known := self.lowest(client)) is None or offset <= known:
            self._found.pop(client, None)
            self._found[client] = offset, self._clock.monotonic_s() + KEPT_S
            if len(self._found) > MAX_CLIENTS:
                del self._found[next(iter(self._found))]

    def lowest(self, client: str) -> int | None:
        """Return the lowest offset that a client has lately asked for, if any."""
        offset, until_s = self._found.get(client, (None, 0.0))
        return offset if self._clock.monotonic_s() < until_s else None
