"""How far a session has read the retained messages for its new subscriptions."""

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Iterator

from broker.features.mqtt.retained.keys import Pattern
from broker.features.mqtt.state.records import (
    Missing,
    MqttChange,
    ReadEnded,
    Reading,
    RetainedSent,
    SentAhead,
)
from broker.features.mqtt.state.skipped import MAX_BOUNDS, Skipped
from broker.features.mqtt.state.topic_tree import TopicTree


class Position:
    """One subscription's read. Only `reading` and `ahead` are stored."""

    __slots__ = ("ahead", "found", "pattern", "reading", "search_from")

    def __init__(self, reading: Reading) -> None:
        self.reading = reading
        self.ahead: list[str] = []
        """The keys beyond the position whose messages were sent already, in ascending order."""
        self.pattern: Pattern | None = None
        self.found: list[str] = []
        """The next keys that match, in descending order."""
        self.search_from: str | None = reading.next_key
        """Where the search goes on after those, or None if it has ended."""

    def has_passed(self, key: str) -> bool:
        """Return whether a topic's message was sent or skipped."""
        at = bisect_left(self.ahead, key)
        return key < self.reading.next_key or self.ahead[at : at + 1] == [key]


class Positions:
    """The unfinished reads of one session, and the topics of its retained messages in flight."""

    __slots__ = ("by_filter", "in_flight", "missed", "tree", "turn")

    def __init__(self) -> None:
        self.by_filter: OrderedDict[str, Position] = OrderedDict()
        self.tree: TopicTree[Position] = TopicTree()
        self.in_flight: dict[int, RetainedSent] = {}
        self.missed: Skipped = ()
        """The ranges of the log where the session was offline, and missed messages with QoS 0.
        """
        self.turn = 0
        """Decides whether retained or live messages are sent next.

        A positive value is the number of steps left for retained messages. Otherwise live messages
        go first, and each one lowers the value until their turn ends.
        """

    def __bool__(self) -> bool:
        return bool(self.by_filter or self.in_flight)

    def miss(self, ordinal: int) -> None:
        """Begin a range of `missed` at this ordinal, or end the last range if that is still open.

        If there are too many ranges, the oldest two are joined.
        """
        if len(self.missed) >= MAX_BOUNDS:
            self.missed = (self.missed[0], *self.missed[3:])
        self.missed += (ordinal,)
        for position in self.by_filter.values():  # a search has not seen the new topics
            position.found, position.search_from = [], position.reading.next_key

    def apply(self, change: Reading | SentAhead | ReadEnded) -> None:
        position = self.by_filter.get(change.filter)
        if isinstance(change, Reading):
            if position is None:
                position = self.by_filter[change.filter] = Position(change)
                self.tree.put(change.filter, position)
            position.reading = change
            del position.ahead[: bisect_left(position.ahead, change.next_key)]
        elif position is not None and isinstance(change, SentAhead):
            insort(position.ahead, change.key)
        elif position is not None:
            del self.by_filter[change.filter]
            self.tree.remove(change.filter)

    def snapshot(self, session: int) -> Iterator[MqttChange]:
        yield from self.in_flight.values()
        for position in self.by_filter.values():
            yield (reading := position.reading)
            yield from (SentAhead(session, reading.filter, one) for one in position.ahead)
        yield from (Missing(session, one) for one in self.missed)
