"""Metrics about the in-flight and waiting messages of a broker's subscriptions."""

from collections import Counter
from collections.abc import Sequence

from broker.topic.subscriptions.bounds import BOUNDS, bounds_met
from broker.topic.subscriptions.subscription import Subscription
from serverlib.metric_table import Value


def dispatch_metrics(subscriptions: Sequence[Subscription]) -> dict[str, Value]:
    """Return the dispatch metrics, summed over all subscriptions."""
    counts = [one.view.counts() for one in subscriptions]
    met = Counter(block for one in subscriptions for block in bounds_met(one))
    return {
        "unacknowledged_messages": sum(one.in_flight for one in counts),
        "in_flight_entries": sum(one.in_flight_entries for one in counts),
        "waiting_entries": sum(one.waiting_entries for one in counts),
        "shortened_reasons": sum(one.counts.shortened_reasons for one in subscriptions),
        "held_keys": sum(one.held_keys for one in counts),
        "ordered_keys": sum(one.ordered_keys for one in counts),
        "waiting_messages{wait}": {
            "again": sum(one.ready for one in counts),
            "delayed": sum(one.delayed for one in counts),
            "set_aside": sum(one.set_aside for one in counts),
            "dead_letter": sum(one.exhausted for one in counts),
        },
        "bounded_subscriptions{bound}": {
            block.name.lower().removesuffix("_bound"): met[block] for block in BOUNDS
        },
    }
