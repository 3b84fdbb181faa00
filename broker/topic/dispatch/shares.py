"""Divides the messages of one entry among the consumers of a shared subscription."""

from collections.abc import Callable
from typing import Final

from broker.topic.dispatch.consumer import Consumer
from broker.topic.dispatch.masks import by_rank
from broker.topic.dispatch.picker import ConsumerPicker
from broker.topic.state.cursor import full_mask
from magnetar.entry import MAX_MESSAGES_A_BATCH

PACE_WINDOW_S: Final = 0.25
FAST_MESSAGES: Final = 100
"""Consumers that acknowledge this many messages each per window get whole entries."""
BACKLOG_STEPS: Final = 8
"""A consumer gets its equal share of a backlog in at least this many steps."""


class Pace:
    """Chooses how many messages of one entry a consumer gets before the next one is served.

    Dividing an entry costs a delivery per consumer. That gains nothing if one consumer finishes the
    entry in a moment, or if the backlog has enough entries for all.
    """

    __slots__ = ("_acknowledged", "_previous", "_since_s")

    def __init__(self) -> None:
        self._since_s = 0.0
        self._acknowledged = self._previous = 0

    def step(self, now_s: float, acknowledged: int, undelivered: int, consumers: int) -> int:
        """Return the step, at least 1. `acknowledged` is the subscription's running total."""
        recent = acknowledged - self._acknowledged
        if (elapsed_s := now_s - self._since_s) >= PACE_WINDOW_S:
            self._previous = recent = recent if elapsed_s < 2 * PACE_WINDOW_S else 0
            self._since_s, self._acknowledged = now_s, acknowledged
        each = max(recent, self._previous) // consumers
        if each >= FAST_MESSAGES:
            return MAX_MESSAGES_A_BATCH
        return max(each, undelivered // (BACKLOG_STEPS * consumers), 1)


def divide(
    picker: ConsumerPicker,
    capacity_of: Callable[[Consumer], int],
    mask: int,
    limit: int,
    step: int,
    *,
    interleaved: bool,
) -> dict[Consumer, int]:
    """Divide the first `limit` messages of `mask` in round-robin order, `step` at a time.

    Return each consumer's messages as a mask. A consumer that is served moves to the back of the
    picker. Unless they are `interleaved`, each consumer gets as many messages, but adjacent ones.
    """
    capacities: dict[Consumer, int] = {}
    ranks: dict[Consumer, int] = {}
    this_round: dict[Consumer, None] = {}

    def has_capacity(consumer: Consumer) -> bool:
        if consumer not in capacities:
            capacities[consumer] = capacity_of(consumer)
        return capacities[consumer] > 0

    given = 0
    end = min(mask.bit_count(), limit)
    while given < end and (consumer := picker.first(has_capacity)) is not None:
        if consumer in this_round:
            # Whole rounds leave the order as it is, so they are given at once.
            width = step * len(this_round)
            least = min(map(capacities.__getitem__, this_round))
            rounds = min((end - given) // width, least // step)
            pattern = full_mask(width * rounds) // full_mask(width) * full_mask(step) << given
            for one in this_round:
                ranks[one] |= pattern
                capacities[one] -= rounds * step
                pattern <<= step
            given += width * rounds
            this_round.clear()
            continue
        count = min(step, end - given, capacities[consumer])
        ranks[consumer] = ranks.get(consumer, 0) | (1 << count) - 1 << given
        capacities[consumer] -= count
        given += count
        this_round[consumer] = None
        picker.served(consumer)
    if not interleaved:
        given = 0
        for consumer, bits in ranks.items():
            ranks[consumer] = full_mask(bits.bit_count()) << given
            given += bits.bit_count()
    return dict(zip(ranks, by_rank(mask, ranks.values()), strict=True))
