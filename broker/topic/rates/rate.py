"""Token buckets for messages and bytes. They do no I/O, and callers pass in the time."""

import math
from dataclasses import dataclass
from typing import override


@dataclass(frozen=True, slots=True)
class Limit:
    """A rate limit on messages and bytes.

    `policy` is the common prefix of the two policies that set the limit, `<policy>_messages` and
    `<policy>_bytes`. A value below 1 means no limit. The object is falsy if neither messages nor
    bytes are limited. With `tenant`, the two names are limits of that tenant instead.
    """

    policy: str
    messages: int
    size_bytes: int
    period_s: int = 1
    tenant: str = ""

    def __bool__(self) -> bool:
        return self.messages > 0 or self.size_bytes > 0

    @override
    def __str__(self) -> str:
        source = f"tenant {self.tenant}, limit" if self.tenant else "policy"
        return " and ".join(
            f"{amount:,} {unit} {per(self.period_s)} ({source} {self.policy}_{unit})"
            for unit, amount in (("messages", self.messages), ("bytes", self.size_bytes))
            if amount > 0
        )


def per(period_s: int) -> str:
    """Return a period in words, such as "per second" or "per 10 seconds"."""
    return "per second" if period_s == 1 else f"per {period_s:,} seconds"


class Bucket:
    """A token bucket that holds up to `amount` tokens and refills evenly over `period_s`.

    It starts full. `tokens` may become negative.
    """

    __slots__ = ("_capacity", "_filled_s", "per_s", "taken", "tokens")

    def __init__(self, amount: int, period_s: int, now_s: float) -> None:
        self.tokens = self._capacity = float(amount) if amount > 0 else math.inf
        self.per_s = max(amount, 1) / period_s
        self._filled_s = now_s
        self.taken = 0
        """The total that `Rate.take` has taken, without refunds."""

    def set_share(self, per_s: float, now_s: float) -> None:
        """Change the rate of a limited bucket, and its capacity with it. The debt stays."""
        if per_s > 0 and self._capacity < math.inf:
            self.wait_s(0, now_s)
            self.per_s, self._capacity = per_s, max(per_s, 1.0)
            self.tokens = min(self.tokens, self._capacity)

    def wait_s(self, tokens: int, now_s: float) -> float:
        """Refill the bucket, and return the seconds until it holds the given number of tokens."""
        self.tokens = min(self._capacity, self.tokens + (now_s - self._filled_s) * self.per_s)
        self._filled_s = now_s
        return max(0.0, (tokens - self.tokens) / self.per_s)


class Rate:
    """The message bucket and the byte bucket of one `Limit`."""

    __slots__ = ("_bytes", "_messages", "limit")

    def __init__(self, limit: Limit, now_s: float) -> None:
        self.limit = limit
        self._messages = Bucket(limit.messages, limit.period_s, now_s)
        self._bytes = Bucket(limit.size_bytes, limit.period_s, now_s)

    def wait_s(self, tokens: int, now_s: float) -> float:
        """Refill both buckets, and return the seconds until each holds this many tokens."""
        return max(self._messages.wait_s(tokens, now_s), self._bytes.wait_s(tokens, now_s))

    def take(self, messages: int, size_bytes: int, now_s: float) -> None:
        """Take tokens, going into debt if necessary. Negative amounts give tokens back."""
        self.wait_s(0, now_s)
        self._messages.tokens -= messages
        self._bytes.tokens -= size_bytes
        if messages > 0:
            self._messages.taken += messages
            self._bytes.taken += size_bytes

    @property
    def buckets(self) -> tuple[Bucket, Bucket]:
        """The buckets of messages and of bytes."""
        return self._messages, self._bytes

    @property
    def taken(self) -> tuple[int, int]:
        """The messages and bytes that were taken so far."""
        return self._messages.taken, self._bytes.taken

    def wait_for_s(self, taken: tuple[int, int], now_s: float) -> float:
        """Return the seconds until the tokens up to an earlier value of `taken` are paid for.

        Later debt does not count, so the users of one rate are served in order.
        """
        return max(
            self._messages.wait_s(taken[0] - self._messages.taken, now_s),
            self._bytes.wait_s(taken[1] - self._bytes.taken, now_s),
        )

    def set_share(self, messages: float, size_bytes: float, now_s: float) -> None:
        """Allow only this part of the limit per second."""
        self._messages.set_share(messages, now_s)
        self._bytes.set_share(size_bytes, now_s)

    def affordable(self, messages: int, each_bytes: float) -> int:
        """Return how many messages the rate limit allows now.

        `each_bytes` is the size of one message, and `messages` is the largest result wanted.
        """
        return int(min(messages, self._messages.tokens, self._bytes.tokens / each_bytes))
