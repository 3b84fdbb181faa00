"""A topic's newest entries, examined once for all subscriptions that follow the log."""

from collections.abc import Callable, Hashable
from typing import Any, override

from broker.topic.dispatch.guard import DispatchGuard
from broker.topic.dispatch.run_delivery import Entries, RunDelivery
from broker.topic.log.run import Stretch
from broker.topic.log.topic_log import TopicLog
from broker.topic.meters import Meters
from ledger.position import BEFORE_FIRST
from magnetar.runtime.clock import Clock


class NewEntries(RunDelivery):
    """Plain entries at the end of the log. It is also their delivery in the epoch 0."""

    __slots__ = (
        "_encodings",
        "deliveries",
        "ends",
        "first_ordinal",
        "now_ms",
        "size_bytes",
        "times_ms",
        "tracked_deliveries",
    )

    def __init__(self, stretch: Stretch, now_ms: int) -> None:
        run, start, end = stretch
        self.first_ordinal = first = run.ordinals[start]
        super().__init__(stretch, range(start, end), run.ordinals[end] - first, 0)
        self.ends = run.ordinals[start + 1 : end + 1]
        """The ordinal at which each entry ends."""
        self.size_bytes = run.offsets[end] - run.offsets[start]
        self.times_ms = run.times_ms[start:end]
        self.now_ms = now_ms
        self._encodings: dict[Hashable, list[Any]] = {}
        self.deliveries = 0
        """How many followers got the entries."""
        self.tracked_deliveries = 0
        """How many of them track their messages in flight."""

    def count_in(self, meters: Meters) -> None:
        """Update the metrics that the subscriptions share, once all followers are served."""
        meters.outgoing.count(self.messages * self.deliveries, self.size_bytes * self.deliveries)
        meters.end_to_end_seconds.observe_ages(self.now_ms, self.times_ms, self.tracked_deliveries)

    @override
    def encoded[T](
        self, form: Hashable, encode: Callable[[Entries], tuple[list[T], int]]
    ) -> list[T]:
        """Keep the encoding here and not in the cache, because all followers use it at once."""
        if (items := self._encodings.get(form)) is None:
            run, start, end = self.stretch
            items = self._encodings[form] = encode(run.entries[start:end])[0]
        return items


class LogEnd:
    """Finds the entries that a topic has stored since it last offered some."""

    __slots__ = ("_clock", "_guard", "_log", "_offered")

    def __init__(self, log: TopicLog, guard: DispatchGuard, clock: Clock) -> None:
        self._log = log
        self._guard = guard
        self._clock = clock
        self._offered = BEFORE_FIRST

    def advance(self) -> NewEntries | None:
        """Return the new entries, or None unless all are in one run and need no decision."""
        log = self._log
        before = self._offered
        self._offered = last = log.last_position
        if (stretch := log.cached_from(before.ledger_id, before.entry_id + 1)) is None:
            return None
        run, start, end = stretch
        if run.ledger_id != last.ledger_id or run.entry_id + end - 1 != last.entry_id:
            return None
        if run.ordinals[end] > log.transactions.open_from or self._guard.blocked():
            return None
        return NewEntries(stretch, self._clock.wall_ms()) if run.plain_end(start) == end else None
