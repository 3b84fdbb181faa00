"""Divides the messages of one entry among the consumers of a shared subscription."""

from __future__ import annotations

from collections.abc import Callable

from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.dispatch.masks import by_rank
from broker.topic.dispatch.picker import ConsumerPicker
from broker.topic.state.cursor import full_mask


def divide(
    picker: ConsumerPicker,
    capacity_of: Callable[[ConsumerSession], int],
    mask: int,
    limit: int,
    step: int,
) -> dict[ConsumerSession, int]:
    """Divide the first `limit` messages of `mask` in round-robin order, `step` at a time.

    Return each consumer's messages as a mask. A consumer that has its share moves to the back of
    the picker. One that takes whole entries gets all remaining messages, even beyond `limit`.
    """
    capacities: dict[ConsumerSession, int] = {}
    ranks: dict[ConsumerSession, int] = {}
    this_round: dict[ConsumerSession, None] = {}

    def has_capacity(consumer: ConsumerSession) -> bool:
        if consumer not in capacities:
            capacities[consumer] = capacity_of(consumer)
        return capacities[consumer] > 0

    def give(consumer: ConsumerSession, bits: int) -> None:
        ranks[consumer] = ranks.get(consumer, 0) | bits
        capacities[consumer] -= bits.bit_count()

    total, given = mask.bit_count(), 0
    end = min(total, limit)
    while given < end and (consumer := picker.first(has_capacity)) is not None:
        if consumer in this_round:
            # Whole rounds leave the order as it is, so they are given at once.
            members = [*this_round]
            width = step * len(members)
            rounds = min((end - given) // width, *(capacities[one] // step for one in members))
            pattern = full_mask(width * rounds) // full_mask(width) * full_mask(step)
            for place, one in enumerate(members):
                give(one, pattern << (given + place * step))
            given += width * rounds
            this_round.clear()
            continue
        count = min(step, end - given, capacities[consumer])
        if consumer.whole_entries:
            count = total - given
        give(consumer, full_mask(count) << given)
        given += count
        this_round[consumer] = None
        picker.served(consumer)
    return dict(zip(ranks, by_rank(mask, ranks.values()), strict=True))
