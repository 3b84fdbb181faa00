"""Turns the state of dispatch into statistics that do not change afterwards."""

from __future__ import annotations

from collections.abc import Sequence

from broker.topic.dispatch.capacity import Capacity
from broker.topic.dispatch.consumer import Consumer
from broker.topic.dispatch.outstanding import Order
from broker.topic.dispatch.sender import Sender
from broker.topic.dispatch.subscription_stats import (
    Block,
    Blocked,
    DispatchCounts,
    WaitingKeys,
    abbreviate_names,
)
from broker.topic.dispatch.waiting import Wait

_OF_SUBSCRIPTION = (Block.FLIGHT_BOUND, Block.SUBSCRIPTION_BOUND, Block.LOOK_AHEAD_BOUND)


def counts_of(sender: Sender) -> DispatchCounts:
    outstanding = sender.outstanding
    order = outstanding.order
    waiting = outstanding.waiting.messages
    return DispatchCounts(
        in_flight=outstanding.in_flight.messages,
        ready=waiting[Wait.READY],
        delayed=waiting[Wait.TIME],
        set_aside=waiting[Wait.KEY],
        exhausted=waiting[Wait.DEAD_LETTER],
        filtered=sender.reader.skipped.messages,
        in_flight_entries=outstanding.in_flight.entries,
        waiting_entries=len(outstanding.waiting),
        ordered_keys=0 if order is None else len(order),
        held_keys=0 if order is None else order.held_keys,
        last_delivered_ms=sender.last_delivered_ms,
    )


def waiting_keys(order: Order | None) -> WaitingKeys:
    """Examine the keys with waiting messages. The cost is linear in their number."""
    if order is None:
        return WaitingKeys()
    held = draining = 0
    former_consumers = set()
    has_unowned = False
    for state, is_held in order.backed_up():
        owner = order.owner(state)
        has_unowned |= owner is None
        is_draining = bool(state.in_flight) and owner is not state.consumer
        held += is_held
        draining += is_draining and not is_held
        if is_draining and state.consumer is not None:
            former_consumers.add(state.consumer.name)
    return WaitingKeys(
        held=held,
        draining=draining,
        former_consumers=tuple(sorted(former_consumers)),
        unowned_ranges=tuple(order.ranges.unowned()) if order.ranges and has_unowned else (),
    )


def capacity_reasons(capacity: Capacity, consumers: Sequence[Consumer]) -> list[Blocked]:
    """Return the reasons why these consumers cannot take messages, including limits reached."""
    names: dict[Block, list[str]] = {}
    for consumer in consumers:
        if capacity.is_at_bound(consumer):
            names.setdefault(Block.CONSUMER_BOUND, []).append(consumer.name)
        elif consumer.permits <= 0:
            names.setdefault(Block.NO_PERMITS, []).append(consumer.name)
        elif not capacity.is_writable(consumer):
            names.setdefault(Block.CONSUMER_CROWDED, []).append(consumer.name)
    found = [Blocked(one, f"{one.value}: {abbreviate_names(some)}") for one, some in names.items()]
    return found + [Blocked(x, x.value) for x in capacity.bounds_met() if x in _OF_SUBSCRIPTION]
