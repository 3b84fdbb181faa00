"""Decides which topics to move so that brokers have similar loads. It does no I/O.

Balancing starts when a broker has been above `start_ratio` times the mean load for
`trigger_delay_s`. It continues until no broker is above `stop_ratio` times the mean.

Placement policies can restrict a topic to some brokers. The mean is then taken over those brokers
only, so each such group of brokers is balanced separately.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import islice
from statistics import fmean
from typing import Final, NamedTuple

from broker.settings import BalanceLimits
from magnetar.admin.values import BrokerLoad, TopicLoad

MINUTE_S: Final = 60.0
LARGEST_SHARE: Final = 0.75
"""Limits the load of a topic that may be moved.

The limit is this fraction of the load gap between the source broker and the target broker. Moving a
busier topic would only overload the target instead of the source.
"""

Allowed = Mapping[str, frozenset[str]]
"""The brokers that may serve each movable topic."""


class Move(NamedTuple):
    topic: str
    source: str
    target: str


@dataclass(frozen=True, slots=True)
class History:
    """The state that one call of `decide` passes to the next."""

    uneven_since_s: float | None = None
    balancing: bool = False
    moved_at_s: tuple[float, ...] = ()


def decide(
    brokers: Sequence[BrokerLoad],
    allowed: Allowed,
    history: History,
    now_s: float,
    limits: BalanceLimits,
) -> tuple[list[Move], History]:
    """Return the moves to make now, in order, and the history for the next call."""
    recent = tuple(at_s for at_s in history.moved_at_s if now_s - at_s < MINUTE_S)
    ratio = limits.stop_ratio if history.balancing else limits.start_ratio
    if not any(_moves(brokers, allowed, ratio, limits.min_load)):
        return [], History(moved_at_s=recent)
    since_s = now_s if history.uneven_since_s is None else history.uneven_since_s
    if now_s - since_s < limits.trigger_delay_s:
        return [], History(since_s, False, recent)
    wanted = _moves(brokers, allowed, limits.stop_ratio, limits.min_load)
    moves = list(islice(wanted, limits.moves_per_minute - len(recent)))
    return moves, History(since_s, True, (*recent, *[now_s] * len(moves)))


def _moves(
    brokers: Sequence[BrokerLoad], allowed: Allowed, ratio: float, min_load: float
) -> Iterator[Move]:
    """Yield moves of single topics away from the busiest broker, until no move improves the
    balance.
    """
    loads = {one.broker_id: one.load for one in brokers}
    movable = {one.broker_id: list(one.movable) for one in brokers}
    while movable:
        source = max(movable, key=loads.__getitem__)
        if loads[source] < min_load:
            return
        best = _best_move(source, movable[source], loads, allowed, ratio)
        if best is None:
            del movable[source]
            continue
        topic, target = best
        movable[source].remove(topic)
        loads[source] -= topic.load
        loads[target] += topic.load
        yield Move(topic.topic, source, target)


def _best_move(
    source: str,
    topics: Collection[TopicLoad],
    loads: Mapping[str, float],
    allowed: Allowed,
    ratio: float,
) -> tuple[TopicLoad, str] | None:
    """Return the topic and target broker of the move that evens out the brokers' loads best.

    The best move reduces the variance of the loads most. Return None if no move is suitable.
    """

    @cache
    def target_among(brokers: frozenset[str]) -> str:
        group = sorted({source, *brokers.intersection(loads)})
        overloaded = loads[source] > ratio * fmean(loads[one] for one in group)
        return min(group, key=loads.__getitem__) if overloaded else source

    best, best_gain = None, 0.0
    for topic in topics:
        target = target_among(allowed[topic.topic])
        difference = loads[source] - loads[target]
        gain = topic.load * (difference - topic.load)
        if topic.load <= LARGEST_SHARE * difference and gain > best_gain:
            best, best_gain = (topic, target), gain
    return best
