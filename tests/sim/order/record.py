"""Checks I34 where it is promised: at the application."""

from collections import Counter, deque


class Record:
    """What the applications of one subscription have done with each message.

    A *lane* is the messages whose order is promised: those of one key, or all.
    """

    def __init__(self, *, is_per_key: bool, max_deliveries: int) -> None:
        self._is_per_key = is_per_key
        self._max_deliveries = max_deliveries
        self.keys: list[str | None] = []
        """The key of each message that was sent, by its number."""
        self.confirmed = 0
        self.handled: set[int] = set()
        self._failures: Counter[int] = Counter()
        self._lanes: dict[str | None, deque[int]] = {}
        self._overtaken: dict[int, int] = {}
        """Messages that were passed, each with the first that passed it. They must be dead."""
        self._violations: list[str] = []

    def add(self, key: str | None) -> None:
        if key is not None or not self._is_per_key:
            self._lanes.setdefault(self._lane_of(key), deque()).append(len(self.keys))
        self.keys.append(key)

    def _lane_of(self, key: str | None) -> str | None:
        return key if self._is_per_key else None

    def began(self, number: int) -> None:
        if (later := self._overtaken.pop(number, None)) is not None:
            self._report(later, number)
        lane = self._lanes.get(self._lane_of(self.keys[number]), deque())
        while lane and lane[0] < number:
            earlier = lane.popleft()
            is_exhausted = 0 < self._max_deliveries <= self._failures[earlier]
            if earlier not in self.handled and not is_exhausted:
                self._overtaken[earlier] = number

    def ended(self, number: int, *, has_failed: bool) -> None:
        if has_failed:
            self._failures[number] += 1
        else:
            self.handled.add(number)

    def _report(self, later: int, earlier: int) -> None:
        self._violations.append(
            f"I34 the application got {later} of {self.keys[later]} before it had handled"
            f" {earlier} of {self.keys[earlier]}, which had failed {self._failures[earlier]} times"
        )

    def violations(self) -> list[str]:
        return self._violations[:10]

    def lost(self, dead: set[int]) -> list[int]:
        return sorted(set(range(self.confirmed)) - self.handled - dead)
