"""Metrics about the in-flight and waiting messages of a broker's subscriptions."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from broker.topic.dispatch.waiting import Wait
from broker.topic.subscriptions.bounds import BOUNDS, bounds_met
from broker.topic.subscriptions.subscription import Subscription
from serverlib.metric_table import Value

WAITS = {
    Wait.TURN: "again",
    Wait.TIME: "delayed",
    Wait.KEY: "set_aside",
    Wait.DEAD_LETTER: "dead_letter",
}


def dispatch_metrics(subscriptions: Sequence[Subscription]) -> dict[str, Value]:
    """Return the dispatch metrics, summed over all subscriptions."""
    dispatchers = [one.dispatcher for one in subscriptions]
    orders = [one.order for one in dispatchers if one.order is not None]
    met = Counter(block for one in subscriptions for block in bounds_met(one))
    return {
        "unacknowledged_messages": sum(one.in_flight.messages for one in dispatchers),
        "in_flight_entries": sum(len(one.in_flight) for one in dispatchers),
        "waiting_entries": sum(one.waiting_entries for one in dispatchers),
        "shortened_reasons": sum(one.counts.shortened_reasons for one in subscriptions),
        "held_keys": sum(one.held_keys for one in orders),
        "ordered_keys": sum(len(one) for one in orders),
        "waiting_messages{wait}": {
            label: sum(one.waiting.messages[wait] for one in dispatchers)
            for wait, label in WAITS.items()
        },
        "bounded_subscriptions{bound}": {
            block.name.lower().removesuffix("_bound"): met[block] for block in BOUNDS
        },
    }
