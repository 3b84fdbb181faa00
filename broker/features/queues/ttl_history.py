"""Remembers the time to live with which each of a queue's messages arrived (Q7)."""

import sys
from bisect import bisect_right
from dataclasses import dataclass
from typing import Final

from broker.topic.state.record_format import FeatureRecord

NO_TTL: Final = (1 << 63) - 1
MAX_STEPS: Final = 100


@dataclass(frozen=True, slots=True)
class TtlHistory(FeatureRecord):
    """The times to live in milliseconds, each with the ordinal from which it applies.

    A message expires after the longer of its own and the latest one. So a policy does not shorten
    the life of waiting messages, even if a crash has lost the last record.
    """

    ordinals: tuple[int, ...]
    ttls_ms: tuple[int, ...]

    def changed(self, ttl_ms: int, end: int, floor: int) -> TtlHistory:
        """Return the history with a new time from `end` on, and without what precedes `floor`."""
        if ttl_ms == self.ttls_ms[-1]:
            return self
        steps = [*zip(self.ordinals, self.ttls_ms, strict=True)][self._index(floor) :]
        steps = [*(one for one in steps if max(one[0], floor) < end), (end, ttl_ms)]
        if len(steps) > MAX_STEPS:
            steps[:2] = [(steps[0][0], max(steps[0][1], steps[1][1]))]
        return TtlHistory(tuple(one[0] for one in steps), tuple(one[1] for one in steps))

    def at(self, ordinal: int) -> int:
        """Return the time to live of a message."""
        return max(self.ttls_ms[self._index(ordinal)], self.ttls_ms[-1])

    def next_change(self, ordinal: int) -> int:
        """Return the first later ordinal for which `at` may return another time."""
        following = self._index(ordinal) + 1
        return self.ordinals[following] if following < len(self.ordinals) else sys.maxsize

    def longest(self, floor: int) -> int:
        """Return the longest time to live of the messages from `floor` on."""
        return max(self.ttls_ms[self._index(floor) :])

    def _index(self, ordinal: int) -> int:
        return max(bisect_right(self.ordinals, ordinal) - 1, 0)
