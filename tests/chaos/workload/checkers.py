"""Pure functions that find violations in the history of one topic.

The first line of a checker's docstring is its claim in the report.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from magnetar import ConsumerType
from tests.chaos.workload.history import KEYS, Event, Kind
from tests.chaos.workload.topics import TOPICS, Topic

ROUNDING_S: Final = 0.005
"""The tolerance for due times, which are whole milliseconds on two different clocks."""


@dataclass(frozen=True, slots=True)
class Evidence:
    topic: Topic
    events: Sequence[Event]
    subscriptions: Collection[str]
    wrong_clocks: Collection[tuple[float, float]]
    """The periods in which a broker's clock was wrong."""

    def of(self, *kinds: Kind) -> list[Event]:
        return [event for event in self.events if event.kind in kinds]

    def messages(self, *kinds: Kind) -> set[str]:
        return {event.message for event in self.of(*kinds)}

    def received_by(self, subscription: str) -> list[str]:
        return [one.message for one in self.of(Kind.RECEIVED) if one.subscription == subscription]

    def sent_s(self) -> dict[str, float]:
        return {event.message: event.at_s for event in self.of(Kind.SENT)}


def lost(evidence: Evidence) -> Iterator[str]:
    """Every confirmed message is in the log (I1)."""
    if evidence.topic.retained:
        yield from sorted(evidence.messages(Kind.CONFIRMED) - evidence.messages(Kind.STORED))


def unseen(evidence: Evidence) -> Iterator[str]:
    """Every subscription received every confirmed or stored message (I16, I27)."""
    expected = evidence.messages(Kind.CONFIRMED, Kind.STORED)
    for name in evidence.subscriptions:
        for message in sorted(expected.difference(evidence.received_by(name))):
            yield f"{message} by {name}"


def repeated(evidence: Evidence) -> Iterator[str]:
    """A message is stored once, and has the same id for all clients (I6)."""
    stored = Counter(event.message for event in evidence.of(Kind.STORED))
    places = Counter(message for message, _ in _placed(evidence))
    return (message for message, count in (stored | places).items() if count > 1)


def overwritten(evidence: Evidence) -> Iterator[str]:
    """No two messages have the same id (I3)."""
    places = Counter(place for _, place in _placed(evidence))
    return (f"id {place}" for place, count in places.items() if count > 1)


def _placed(evidence: Evidence) -> set[tuple[str, tuple[int, ...]]]:
    """Return the known (message, id) pairs. The receipt of a resend may have entry -1 instead."""
    return {(one.message, one.place) for one in evidence.events if one.place and one.place[1] >= 0}


def reordered(evidence: Evidence) -> Iterator[str]:
    """The log, failover consumers and each key keep the producer's order (I4, I18)."""
    if not evidence.topic.delay_s:
        for found in _inversions((event.message for event in evidence.of(Kind.STORED)), 1):
            yield f"{found} in the log"
    key_count = {ConsumerType.Failover: 1, ConsumerType.KeyShared: KEYS}
    if count := key_count.get(evidence.topic.consumer_type):
        for name in evidence.subscriptions:
            for found in _inversions(evidence.received_by(name), count):
                yield f"{found} at {name}"


def _inversions(messages: Iterable[str], key_count: int) -> Iterator[str]:
    """Yield the messages whose first occurrence is out of order within their key."""
    last: dict[tuple[str, int], int] = {}
    for message in dict.fromkeys(messages):
        producer, number = message.split()
        key = producer, int(number) % key_count
        if int(number) < last.get(key, 0):
            yield f"{message} after {last[key]}"
        last[key] = int(number)


def read_though_refused(evidence: Evidence) -> Iterable[str]:
    """No client read a message that was refused (I2)."""
    return sorted(evidence.messages(Kind.REFUSED) & evidence.messages(Kind.RECEIVED, Kind.STORED))


def damaged(evidence: Evidence) -> Iterable[str]:
    """Everything that was read was sent, byte for byte (I24)."""
    return sorted(evidence.messages(Kind.RECEIVED, Kind.STORED) - evidence.messages(Kind.SENT))


def resurrected(evidence: Evidence) -> Iterator[str]:
    """No message was dispatched after its acknowledgement was confirmed (M4).

    A second delivery may already be on its way then. It is certainly too late if it follows a
    message that was sent after the confirmation.
    """
    sent_s = evidence.sent_s()
    acknowledged_s: dict[tuple[str, str], float] = {}
    newest_s: dict[str, float] = defaultdict(float)
    for event in evidence.of(Kind.RECEIVED, Kind.ACKNOWLEDGED):
        key = event.subscription, event.message
        if event.kind is Kind.ACKNOWLEDGED:
            acknowledged_s.setdefault(key, event.at_s)
            continue
        if acknowledged_s.get(key, inf) < newest_s[event.consumer]:
            yield f"{event.message} at {event.subscription}"
        newest_s[event.consumer] = max(newest_s[event.consumer], sent_s.get(event.message, 0))


def early(evidence: Evidence) -> Iterator[str]:
    """No delayed message arrived early, unless a broker's clock was wrong meanwhile (I19)."""
    sent_s = evidence.sent_s()
    for event in evidence.of(Kind.RECEIVED):
        since_s = sent_s.get(event.message, -inf)
        if event.at_s - since_s < evidence.topic.delay_s - ROUNDING_S and not any(
            start_s <= event.at_s and since_s <= end_s for start_s, end_s in evidence.wrong_clocks
        ):
            yield f"{event.message} after {event.at_s - since_s:.3f} s"


def client_errors(evidence: Evidence) -> Iterator[str]:
    """No client saw an error, other than a refusal by a quota (I22)."""
    kinds = (Kind.ERROR,) if evidence.topic.refuses else (Kind.ERROR, Kind.REFUSED)
    return (f"{event.message}: {event.text or event.kind}" for event in evidence.of(*kinds))


CHECKERS: Final[tuple[Callable[[Evidence], Iterable[str]], ...]] = (
    lost,
    unseen,
    repeated,
    overwritten,
    reordered,
    read_though_refused,
    damaged,
    resurrected,
    early,
    client_errors,
)


@dataclass(frozen=True, slots=True)
class Check:
    name: str
    claim: str
    violations: Sequence[str]


def check(
    events: Sequence[Event],
    subscriptions: Collection[str],
    wrong_clocks: Collection[tuple[float, float]] = (),
) -> list[Check]:
    """Run all checkers on the history of a drained workload."""
    topics = {
        name: Evidence(
            topic, [event for event in events if event.topic == name], subscriptions, wrong_clocks
        )
        for name, topic in TOPICS.items()
    }
    return [
        Check(
            checker.__name__.replace("_", " "),
            checker.__doc__.splitlines()[0],
            [f"{name}: {one}" for name, evidence in topics.items() for one in checker(evidence)],
        )
        for checker in CHECKERS
    ]
