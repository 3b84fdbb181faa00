"""Counts messages and bytes, and computes their rates over the last minute.

Counting costs only two additions. The broker's periodic maintenance records samples of the totals.
A rate is computed on demand, by comparing the current totals with the oldest sample in the window.
"""

from collections import deque

from magnetar.admin.topic_values import Traffic

WINDOW_S = 60.0
SAMPLES = 64
"""The maximum number of samples kept for computing rates.

At the default maintenance interval, this is far more than the one-minute rate window needs.
"""


class TrafficCounter:
    """A counter of messages and bytes.

    All `now_s` arguments are readings of the monotonic clock.
    """

    __slots__ = ("_samples", "bytes", "messages")

    def __init__(self, now_s: float) -> None:
        self.messages = 0
        self.bytes = 0
        self._samples: deque[tuple[float, int, int]] = deque([(now_s, 0, 0)], SAMPLES)

    def count(self, messages: int, size_bytes: int) -> None:
        self.messages += messages
        self.bytes += size_bytes

    def add(self, other: TrafficCounter) -> None:
        """Add a counter that is sampled at the same times. Its old traffic does not raise rates."""
        self.count(other.messages, other.bytes)
        theirs = {at_s: (messages, size_bytes) for at_s, messages, size_bytes in other._samples}
        for index, (at_s, messages, size_bytes) in enumerate([*self._samples]):
            more_messages, more_bytes = theirs.get(at_s, (0, 0))
            self._samples[index] = (at_s, messages + more_messages, size_bytes + more_bytes)

    def sample(self, now_s: float) -> None:
        """Record the current totals, for computing rates later."""
        samples = self._samples
        samples.append((now_s, self.messages, self.bytes))
        while len(samples) > 1 and samples[1][0] <= now_s - WINDOW_S:
            samples.popleft()

    def read(self, now_s: float) -> Traffic:
        """Return the totals, and the rates per second over the last minute."""
        return Traffic(self.messages, self.bytes, *self.rates(now_s, WINDOW_S))

    @property
    def active(self) -> bool:
        """Whether any traffic was counted since the oldest sample was taken."""
        return self.messages != self._samples[0][1]

    def rates(self, now_s: float, window_s: float) -> tuple[float, float]:
        """Return the messages per second and the bytes per second over the last `window_s`."""
        then_s, messages, size_bytes = self._samples[0]
        for sample in self._samples:
            then_s, messages, size_bytes = sample
            if then_s > now_s - window_s:
                break
        elapsed_s = max(now_s - then_s, 1.0)
        return (self.messages - messages) / elapsed_s, (self.bytes - size_bytes) / elapsed_s
