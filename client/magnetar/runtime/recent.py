"""A bounded set of names that expire."""

from __future__ import annotations

from magnetar.runtime.clock import Clock


class Recent:
    """The names added in the last `lifetime_s` seconds.

    If there are more names than `capacity` allows, the oldest name is evicted.
    """

    def __init__(self, clock: Clock, lifetime_s: float, capacity: int) -> None:
        self._clock = clock
        self._lifetime_s = lifetime_s
        self._capacity = capacity
        self._until_s: dict[str, float] = {}

    def add(self, name: str) -> None:
        """Add the name, or restart its lifetime."""
        self._until_s.pop(name, None)
        if len(self._until_s) >= self._capacity:
            del self._until_s[next(iter(self._until_s))]
        self._until_s[name] = self._clock.monotonic_s() + self._lifetime_s

    def __contains__(self, name: str) -> bool:
        return self._until_s.get(name, 0.0) > self._clock.monotonic_s()
