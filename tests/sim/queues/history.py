"""What the clients of exchanges and queues have done and seen, and the checks of it."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf

WORK, RANKED, DEAD, SWITCHED, DUE = "work", "ranked", "dead", "switched", "due"
QUEUES = (DEAD, WORK, RANKED, SWITCHED, DUE)
EXCHANGE, DEAD_EXCHANGE, DELAYED_EXCHANGE = "direct", "rejected", "delayed"
BOTH = "both"
"""The routing key of the queues `work` and `ranked`."""


@dataclass
class Publish:
    exchange: str
    key: str
    began_s: float
    priority: int = 0
    is_rejected: bool = False
    """Whether each consumer of `work` rejects it."""
    confirmed_s: float = inf
    generations: list[int] = field(default_factory=list)
    """Those of the queues to which it was routed."""


@dataclass
class Lifetime:
    """When a binding or a queue was added and removed. A lost response leaves a time infinite."""

    added_s: float = inf
    removal_began_s: float = inf
    removed_s: float = inf

    def covers(self, publish: Publish) -> bool:
        return self.added_s < publish.began_s and publish.confirmed_s < self.removal_began_s


class QueueHistory:
    """A message's body is its index in `publishes`."""

    def __init__(self) -> None:
        self.publishes: list[Publish] = []
        self.confirmed = 0
        self.bindings: dict[str, Lifetime] = {}
        """The bindings of `switched` by their keys, each of which is bound once."""
        self.renewed_name = "renewed-0"
        """The queue that is deleted and declared again. A lost response changes the name."""
        self.places: dict[str, dict[int, object]] = defaultdict(dict)
        self.acknowledged: dict[str, set[int]] = defaultdict(set)
        self.last_ranked: list[int] = []
        """The deliveries of `ranked` to its last consumer, which has no publisher beside it."""
        self.violations: list[str] = []

    def delivered(self, queue: str, number: int, place: object) -> None:
        publish = self.publishes[number]
        if self.places[queue].setdefault(number, place) != place and queue not in (DEAD, DUE):
            self.violations.append(f"Q5 {queue} has stored {number} twice: {publish}")
        if queue in QUEUES and queue not in self._allowed(publish):
            self.violations.append(f"Q2 {queue} has {number}, which is not for it: {publish}")

    def check_generation(
        self, name: str, generation: int, lifetime: Lifetime, found: set[int], had_policy: bool
    ) -> None:
        """Check the messages that were read from a queue until `lifetime.removal_began_s`."""
        for number, publish in enumerate(self.publishes):
            if number in found and publish.generations != [generation]:
                self.violations.append(f"Q4 {name} has {number} of another generation: {publish}")
            elif number not in found and publish.key == name and lifetime.covers(publish):
                rule = "Q7" if had_policy else "Q4"
                self.violations.append(f"{rule} {name} has lost {number}: {publish}")

    def _allowed(self, publish: Publish) -> list[str]:
        if publish.exchange == DELAYED_EXCHANGE:
            return [DUE]
        if publish.key == BOTH:
            return [WORK, RANKED, *[DEAD] * publish.is_rejected]
        binding = self.bindings.get(publish.key)
        return [SWITCHED] if binding and publish.began_s <= binding.removed_s else []

    def missing(self, queues: tuple[str, ...] = QUEUES) -> Iterator[str]:
        """Yield the confirmed messages that no consumer has acknowledged or rejected yet."""
        for number, publish in enumerate(self.publishes):
            binding = self.bindings.get(publish.key)
            if publish.confirmed_s == inf or (binding and not binding.covers(publish)):
                continue
            for queue in self._allowed(publish):
                if queue in queues and number not in self.acknowledged[queue]:
                    rule = {SWITCHED: "Q2", DEAD: "Q6", DUE: "Q6"}.get(queue, "Q5")
                    yield f"{rule} {number} has not reached {queue}: {publish}"

    def check_priorities(self) -> None:
        for first, second in pairwise(dict.fromkeys(self.last_ranked)):
            if self.publishes[first].priority < self.publishes[second].priority:
                self.violations.append(f"Y1 {first} came before {second}, whose priority is higher")
