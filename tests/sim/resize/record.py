"""What was sent and processed in the resize workload, and the checks of it."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from math import inf


@dataclass(slots=True)
class Sent:
    number: int
    producer: str
    key: str
    sent_s: float
    confirmed_s: float = inf
    is_unknown: bool = False
    """Whether the send failed without telling if the message is stored."""

    def must_precede(self, other: Sent) -> bool:
        if self.producer == other.producer:
            return self.number < other.number
        return self.confirmed_s < other.sent_s


class Record:
    def __init__(self) -> None:
        self.sent: list[Sent] = []
        self.processed: dict[tuple[str, str], dict[int, None]] = {}
        """By site and subscription, the messages in the order of their first processing."""
        self._places: defaultdict[tuple[str, int], set[object]] = defaultdict(set)

    @property
    def confirmed(self) -> list[int]:
        return [one.number for one in self.sent if one.confirmed_s < inf]

    @property
    def is_settled(self) -> bool:
        return all(one.confirmed_s < inf or one.is_unknown for one in self.sent)

    @property
    def is_processed(self) -> bool:
        confirmed = {*self.confirmed}
        return all(confirmed <= found.keys() for found in self.processed.values())

    def process(self, site: str, subscription: str, number: int, place: object) -> None:
        self.processed[site, subscription].setdefault(number)
        self._places[site, number].add(place)

    def check(self) -> Iterator[str]:
        for (site, number), places in self._places.items():
            if len(places) > 1:
                yield f"I33 message {number} is stored twice at {site}: {sorted(places)}"
        for (site, subscription), numbers in self.processed.items():
            if missing := sorted({*self.confirmed} - numbers.keys()):
                yield f"I33 {subscription} at {site} did not get {missing[:10]}"
            by_key = defaultdict(list)
            for message in map(self.sent.__getitem__, numbers):
                for earlier in by_key[message.key]:
                    if message.must_precede(earlier):
                        yield f"I33 {subscription} at {site} got {earlier} before {message}"
                by_key[message.key].append(message)
