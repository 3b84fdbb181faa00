"""Counts the messages that were confirmed as repeats, for the statistics and the metrics."""

from typing import Final

from broker.topic.publishing.host import TopicCounters
from broker.topic.state.deduplication import ProducerState
from magnetar.admin.topic_values import DuplicateStats
from magnetar.runtime.clock import Clock

MAX_PRODUCERS: Final = 10
KEPT_MS: Final = 600_000
"""How long a producer is listed after its last duplicate."""
SAME: Final = "same"


class Duplicates:
    """The recent duplicates of one topic's named producers."""

    def __init__(self, clock: Clock, counters: TopicCounters) -> None:
        self._clock = clock
        self._counters = counters
        self._by_name: dict[str, DuplicateStats] = {}
        """Ordered by the time of the last duplicate."""

    def _is_recent(self, stats: DuplicateStats) -> bool:
        return self._clock.wall_ms() - stats.last_time_ms <= KEPT_MS

    def add(
        self, source: ProducerState, first: int, count: int, highest: int, *, is_same: bool
    ) -> None:
        """Count messages from the sequence id `first` on. `is_same` says that all were compared."""
        self._counters.duplicate_batches += 1
        if source.automatic:  # no other producer can have had the name
            return
        now_ms = self._clock.wall_ms()
        before = self._by_name.pop(source.name, None)
        if before is None or not self._is_recent(before):
            before = DuplicateStats(source.name, payloads=SAME)
        self._by_name[source.name] = DuplicateStats(
            producer_name=source.name,
            messages=before.messages + count,
            sequence_id=first,
            highest_sequence_id=highest,
            since_ms=before.since_ms if before.highest_sequence_id == highest else now_ms,
            last_time_ms=now_ms,
            payloads=before.payloads if is_same else "",
        )
        if len(self._by_name) > MAX_PRODUCERS:
            del self._by_name[next(iter(self._by_name))]

    def stats(self) -> tuple[DuplicateStats, ...]:
        return tuple(filter(self._is_recent, self._by_name.values()))
