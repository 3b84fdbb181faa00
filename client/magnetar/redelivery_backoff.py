"""The delays before a failed message is redelivered."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta

from magnetar.errors import InvalidArgument

MAX_DELAY_MS = (1 << 32) - 1
"""The longest delay that the protocol can express, about 49 days."""

Delay = timedelta | float
"""A delay, given as a timedelta or as a number of seconds."""


@dataclass(frozen=True, slots=True)
class RedeliveryBackoff:
    """Exponentially growing delays for the redelivery of a failed message.

    Args:
        first_delay_s: The delay after the first failure, in seconds.
        most_delay_s: The maximum delay, in seconds. At most 49 days.
        multiplier: The factor by which the delay grows after each further failure. At least 1.

    Raises:
        InvalidArgument: An argument is out of range, or `first_delay_s` exceeds `most_delay_s`.
    """

    first_delay_s: float = 1.0
    most_delay_s: float = 60.0
    multiplier: float = 2.0

    def __post_init__(self) -> None:
        if not 0 <= self.first_delay_s <= self.most_delay_s or self.multiplier < 1:
            raise InvalidArgument(
                "invalid backoff: first_delay_s must be between 0 and most_delay_s, and multiplier"
                " must be at least 1"
            )
        delay_ms_of(self.most_delay_s)

    def delay_ms(self, redelivery_count: int) -> int:
        """Return the delay after a failed delivery.

        Args:
            redelivery_count: The `Message.redelivery_count` of the delivery that failed.

        Returns:
            The delay in milliseconds.
        """
        delay_s, left = self.first_delay_s, redelivery_count
        while left > 0 and delay_s < self.most_delay_s and self.multiplier > 1:
            delay_s, left = delay_s * self.multiplier, left - 1
        return delay_ms_of(min(delay_s, self.most_delay_s))


@dataclass(frozen=True, slots=True)
class ListedDelays:
    """Redelivery delays from a list. Once the list is used up, its last delay repeats."""

    delays_ms: tuple[int, ...]

    def delay_ms(self, redelivery_count: int) -> int:
        """Return the delay after the failure of a delivery with this redelivery count."""
        return self.delays_ms[min(redelivery_count, len(self.delays_ms) - 1)]


Backoffs = RedeliveryBackoff | ListedDelays


def backoff_of(given: RedeliveryBackoff | Sequence[Delay] | None, flat_ms: int) -> Backoffs:
    """Convert the `redelivery_backoff` argument of a consumer to an object that computes delays.

    If the argument is None, every delay is `flat_ms` milliseconds. Raises InvalidArgument if the
    argument or one of its delays is invalid.
    """
    if isinstance(given, RedeliveryBackoff):
        return given
    if given is None:
        return ListedDelays((delay_ms_of(flat_ms / 1000),))
    if isinstance(given, str) or not isinstance(given, Sequence) or not given:
        raise InvalidArgument(
            "redelivery_backoff must be a RedeliveryBackoff or a non-empty list of delays"
        )
    return ListedDelays(tuple(map(delay_ms_of, given)))


def delay_ms_of(delay: Delay) -> int:
    """Convert a delay to milliseconds. Raises InvalidArgument if it is negative or over 49 days."""
    seconds = delay.total_seconds() if isinstance(delay, timedelta) else delay
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise InvalidArgument(f"a delay must be a timedelta or seconds, not {delay!r}")
    if not 0 <= seconds * 1000 <= MAX_DELAY_MS:
        raise InvalidArgument(f"a delay must be between 0 and 49 days, not {delay!r}")
    return round(seconds * 1000)
