"""Measures how fast the groups of one partition commit. Nothing here is stored."""

from collections import Counter
from collections.abc import Collection

from broker.features.groups.api import NO_OFFSET
from broker.features.groups.records import GroupPositioned
from broker.topic.lag_meter import LagMeter, LagTotals
from broker.topic.log.topic_log import TopicLog
from magnetar.runtime.clock import Clock


class CommitRates:
    def __init__(self, log: TopicLog, clock: Clock) -> None:
        self._log = log
        self._clock = clock
        self._committed = Counter[str]()
        self._meters: dict[str, LagMeter] = {}

    def count(self, before: GroupPositioned | None, after: GroupPositioned) -> None:
        """Count the stored messages that a commit passes. A reset forward is such a commit."""
        if after.offset == NO_OFFSET:
            self._meters.pop(after.group, None)
            del self._committed[after.group]
            return
        self._start(after.group)
        if before is not None and before.reset_ms == after.reset_ms:
            log = self._log
            start = max(before.offset, log.offsets.start, log.deleted_below)
            self._committed[after.group] += log.visible_between(start, after.offset)

    def sample(self, groups: Collection[str]) -> None:
        for group in groups:
            self._start(group)
            self._meters[group].sample(self.totals(group))

    def totals(self, group: str) -> LagTotals:
        return LagTotals(self._log.published_messages, self._committed[group])

    def meter(self, group: str) -> LagMeter | None:
        return self._meters.get(group)

    def _start(self, group: str) -> None:
        if group not in self._meters:
            self._meters[group] = LagMeter(self.totals(group), self._clock)
