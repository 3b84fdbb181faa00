"""A token bucket for messages and bytes. It does no I/O and is told the time."""

from __future__ import annotations

import math
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Limit:
    """The values of the policies `<policy>_messages` and `<policy>_bytes`. A value below 1 means no
    limit; the object is false if neither applies."""

    policy: str
    messages: int
    size_bytes: int
    period_s: int = 1

    def __bool__(self) -> bool:
        return self.messages > 0 or self.size_bytes > 0

    def __str__(self) -> str:
        return " and ".join(
            f"{amount:,} {unit} {per(self.period_s)} (policy {self.policy}_{unit})"
            for unit, amount in (("messages", self.messages), ("bytes", self.size_bytes))
            if amount > 0
        )


def per(period_s: int) -> str:
    """A period in words."""
    return "per second" if period_s == 1 else f"per {period_s:,} seconds"


class Bucket:
    """Starts full, refills evenly and holds one period's `amount`. `tokens` may go negative."""

    __slots__ = ("_capacity", "_filled_s", "_per_s", "tokens")

    def __init__(self, amount: int, period_s: int, now_s: float) -> None:
        self.tokens = self._capacity = float(amount) if amount > 0 else math.inf
        self._per_s = max(amount, 1) / period_s
        self._filled_s = now_s

    def wait_s(self, tokens: int, now_s: float) -> float:
        """Refill, and return the time until the bucket holds this many tokens."""
        self.tokens = min(self._capacity, self.tokens + (now_s - self._filled_s) * self._per_s)
        self._filled_s = now_s
        return max(0.0, (tokens - self.tokens) / self._per_s)


class Rate:
    """The two buckets of a limit."""

    __slots__ = ("_bytes", "_messages", "limit")

    def __init__(self, limit: Limit, now_s: float) -> None:
        self.limit = limit
        self._messages = Bucket(limit.messages, limit.period_s, now_s)
        self._bytes = Bucket(limit.size_bytes, limit.period_s, now_s)

    def wait_s(self, tokens: int, now_s: float) -> float:
        """Refill, and return the time until both buckets hold this many tokens."""
        return max(self._messages.wait_s(tokens, now_s), self._bytes.wait_s(tokens, now_s))

    def take(self, messages: int, size_bytes: int, now_s: float) -> None:
        """Take tokens, going into debt if necessary. Negative numbers return them."""
        self.wait_s(0, now_s)
        self._messages.tokens -= messages
        self._bytes.tokens -= size_bytes

    def affordable(self, messages: int, each_bytes: float) -> int:
        """How many of these messages the tokens cover."""
        return int(min(messages, self._messages.tokens, self._bytes.tokens / each_bytes))
