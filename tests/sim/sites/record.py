"""The expected fate of each message, compared with the logs of the clusters (I21)."""

import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import permutations, takewhile

from broker.topic.state.cursor import Cursor
from tests.sim.sites.timers import Timers

FAR_MS = 3_600_000
"""A message with this delay is cancelled or moved."""
TARGET = 310
SCENARIOS = (
    ("abc", "ring"),
    ("ab", "seek"),
    ("ab", "late"),
    ("ab", "zombie"),
    ("abc", "mesh"),
    ("ab", "plain"),
    ("ab", "restore"),
)
"""The clusters and the scenario of each seed, in rotation."""


@dataclass(slots=True)
class Sent:
    number: int
    origin: str
    choice: list[str] | None
    clusters: list[str]
    """The clusters that must get the message, including its origin."""
    delay_ms: int
    canceller: str
    consumer: str
    """The cluster that acknowledges the message. Empty means that none does."""
    acknowledged_ms: int = 0
    sent_ms: int = 0
    key: str = ""
    """The schedule key, if the message has one."""


class Record:
    def __init__(self, seed: int) -> None:
        chance = self._chance = random.Random(f"{seed}/messages")
        self.names, scenario = SCENARIOS[seed % len(SCENARIOS)]
        self.ring, self.zombie = scenario == "ring", scenario == "zombie"
        self.trims = scenario not in ("seek", "late", "restore") and chance.random() < 0.7
        self._delayed_share = chance.choice((0.0, 0.3))
        self._choosing_share = chance.choice((0.0, 0.3))
        self.seeker = "a" * (scenario == "seek")
        """The cluster that rewinds the shared subscription half way through, if any."""
        self.latecomer = "b" * (scenario == "late")
        """The cluster that subscribes half way through at the latest message, which starts sharing.
        """
        self.restored = "a" * (scenario == "restore")
        """The cluster that is restored from a backup before the faults begin, if any."""
        self._lost = range(0)
        """The messages between the backup and the restore, which return after newer ones."""
        self.lost = ""
        """The cluster that is lost for good at the end, once that phase has begun."""
        self.timers = Timers(seed)
        self.sent: list[Sent] = []
        self.logs: dict[str, dict[int, Sent]] = {name: {} for name in self.names}
        self.claims: dict[tuple[str, str, int], int] = {}
        """The end of a cluster's log when it first claimed to be complete for an origin and time.
        """
        self._violations: list[str] = []

    @property
    def acknowledged(self) -> int:
        return sum(one.acknowledged_ms > 0 for one in self.sent)

    @property
    def is_half_way(self) -> bool:
        return len(self.sent) > TARGET // 2

    def may_subscribe(self, cluster: str) -> bool:
        return cluster != self.latecomer or self.is_half_way

    def new_batch(self, origin: str) -> list[Sent]:
        if keys := self.timers.draw_batch():
            return [self._new_timer(origin, key) for key in keys]
        delayed = self._chance.random() < self._delayed_share
        return [self._new(origin, delayed) for _ in range(self._chance.randrange(1, 7))]

    def _new_timer(self, origin: str, key: str) -> Sent:
        clusters = [origin, *(name for name in self.names if name != origin)]
        consumer = origin if self.trims else ""
        self.sent.append(
            Sent(len(self.sent), origin, None, clusters, 2 * FAR_MS, "", consumer, key=key)
        )
        return self.sent[-1]

    def _new(self, origin: str, delayed: bool) -> Sent:
        chance, choice = self._chance, None
        before, _, after = self.names.partition(origin)
        others = list(after + before)
        if chance.random() < self._choosing_share:
            choice = chance.sample(others, chance.randrange(len(others) + 1))
            others = list((takewhile if self.ring else filter)(choice.__contains__, others))
        clusters = [origin, *others]
        # In a ring, nothing about a message passes a cluster that does not have it.
        heard = [origin] if self.ring and choice is not None else clusters
        delay_ms = chance.choice((1, 200, 900, FAR_MS)) if delayed else 0
        if self.lost and origin != self.lost:  # the phase ends without waiting for such messages
            delay_ms = min(delay_ms, 900)
        consumers = ["", *(one for one in heard if one != self.latecomer)]
        if self.trims:  # or the subscription, too, would keep what a peer has not got
            consumers = [origin]
        self.sent.append(
            Sent(
                len(self.sent),
                origin,
                choice,
                clusters,
                delay_ms,
                chance.choice(["", *heard]) if delay_ms == FAR_MS else "",
                chance.choice(consumers),
            )
        )
        return self.sent[-1]

    def seek_begins(self) -> None:
        """Stop acknowledging half of the messages that the seeking cluster has."""
        for message in self.logs[self.seeker].values():
            if message.number % 2:
                message.consumer = ""

    def restore_ended(self, first_lost: int, end_ordinal: int) -> None:
        """Record a restore, after which the cluster reuses the ordinals from `end_ordinal` on."""
        self._lost = range(first_lost, len(self.sent))
        for message in self.sent[first_lost:]:
            if message.clusters == [self.restored]:  # it was not replicated, so it is gone
                message.clusters = []
        log = self.logs[self.restored]
        self.logs[self.restored] = {at: one for at, one in log.items() if at < end_ordinal}
        self.claims = {key: end for key, end in self.claims.items() if key[0] != self.restored}

    def producer_opened(self, cluster: str, last_sequence_id: int) -> None:
        if last_sequence_id >= 0 and self.sent[last_sequence_id].origin != cluster:
            self._violations.append(f"G1 {cluster} treats copy {last_sequence_id} as local")

    def seen(self, cluster: str, ordinal: int, number: int) -> Sent:
        message = self.sent[number]
        if self.logs[cluster].setdefault(ordinal, message) is not message:
            self._violations.append(f"I3 {cluster} has two messages with ordinal {ordinal}")
        return message

    def check(self, cursors: dict[str, Cursor]) -> Iterator[str]:
        """Yield the violations of idle clusters, given their cursors of the shared subscription."""
        yield from self._violations
        stored = {one.number for log in self.logs.values() for one in log.values()}
        yield from self.timers.check(self.sent, stored)
        for name, log in self.logs.items():
            times = Counter(one.number for one in log.values())
            for one in self.sent:
                is_owed = one.acknowledged_ms > 0 and not one.key
                exists = (is_owed or one.number in stored) and not one.canceller
                if times[one.number] != (exists and name in one.clusters):
                    yield f"I21 {name} has {times[one.number]} of {one}"
            for origin in self.names:
                numbers = [
                    one.number
                    for _, one in sorted(log.items())
                    if one.origin == origin and not one.delay_ms
                ]
                returned = self._lost if origin == name == self.restored else ()
                for part in (True, False):
                    some = [number for number in numbers if (number in returned) == part]
                    if some != sorted(some):
                        yield f"I21 {name} has the messages of {origin} out of order"
            for ordinal, one in log.items():
                acknowledged = cursors[name].mask(ordinal, 1)
                if one.consumer and not acknowledged:
                    yield f"I31 {name} would deliver again {one}"
                if acknowledged and not one.consumer and name != self.latecomer:
                    yield f"I31 {name} skips {one}"
        yield from self._overstated()

    def check_remaining(self, cursors: dict[str, Cursor], dropped: dict[str, int]) -> Iterator[str]:
        """Yield the violations of the two clusters that remain after the third was unlisted.

        `dropped` is the number of messages that each has reported as dropped for the other.
        """
        yield from self._violations
        acknowledged = {
            name: {one.number: cursor.mask(at, 1) for at, one in self.logs[name].items()}
            for name, cursor in cursors.items()
        }
        for name, other in permutations(cursors):
            # Whom a choice of clusters reaches in a ring depends on the members at that time.
            log = [one for _, one in sorted(self.logs[name].items())]
            log = [one for one in log if not (self.ring and one.choice is not None)]
            if len({one.number for one in log}) < len(log):
                yield f"I21 {name} has a message twice after the loss of {self.lost}"
            for origin in self.names:
                numbers = [one.number for one in log if one.origin == origin and not one.delay_ms]
                if numbers != sorted(numbers):
                    yield f"I21 {name} has the messages of {origin} out of order"
            lacking = [
                one
                for one in log
                if other in one.clusters and one.number not in acknowledged[other]
            ]
            if len(lacking) > dropped[name] or (dropped[name] and not self.trims):
                yield f"G9 {name} reports {dropped[name]} dropped, and {other} lacks {lacking[:3]}"
            for one in log:
                if name not in one.clusters:
                    yield f"I21 {name} has 1 of {one}"
                if acknowledged[name][one.number] > acknowledged[other].get(one.number, 1):
                    yield f"I31 {other} would deliver again {one}"

    def _overstated(self) -> Iterator[str]:
        for (name, origin, time_ms), end in self.claims.items():
            for ordinal, one in self.logs[name].items():
                is_covered = one.origin == origin and 0 < one.acknowledged_ms <= time_ms
                if ordinal >= end and is_covered and not one.delay_ms:
                    yield f"I32 {name} claimed to be complete until {time_ms} without {one}"
