"""Measures the load of topics and brokers.

Load is the sum of messages per second and KiB per second, counting both incoming and outgoing
traffic.
"""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from typing import Final

from broker.settings import KIB, BalanceLimits
from broker.topic.state.producer_access import AccessState
from broker.topic.topic import Topic
from magnetar.admin.values import BrokerLoad, TopicLoad
from magnetar.runtime.clock import Clock, yield_to_loop

MEASURED_AT_ONCE: Final = 500
"""The number of topics to measure before yielding to the event loop."""


async def busy_topics(topics: Sequence[Topic], clock: Clock, window_s: float) -> dict[Topic, float]:
    """Return the load of each topic whose load is not zero."""
    loads = {}
    for start in range(0, len(topics), MEASURED_AT_ONCE):
        now_s = clock.monotonic_s()
        for topic in topics[start : start + MEASURED_AT_ONCE]:
            if load := _load_of(topic, now_s, window_s):
                loads[topic] = load
        await yield_to_loop()
    return loads


def _load_of(topic: Topic, now_s: float, window_s: float) -> float:
    load = 0.0
    for counter in topic.traffic_counters():
        if counter.active:
            messages, size_bytes = counter.rates(now_s, window_s)
            load += messages + size_bytes / KIB
    return load


async def report(
    broker_id: str, topics: Sequence[Topic], clock: Clock, limits: BalanceLimits
) -> BrokerLoad:
    """Return the broker's total load and its busiest movable topics.

    The report lists at most `limits.reported_topics` topics.
    """
    loads = await busy_topics(topics, clock, limits.window_s)
    cooled_down_s = clock.monotonic_s() - limits.cooldown_s
    movable = (one for one in loads if one.loaded_s <= cooled_down_s and _moves_without_loss(one))
    busiest = heapq.nlargest(limits.reported_topics, movable, key=loads.__getitem__)
    return BrokerLoad(
        broker_id,
        sum(loads.values()),
        len(topics),
        tuple(TopicLoad(topic.name, loads[topic]) for topic in busiest),
    )


def _moves_without_loss(topic: Topic) -> bool:
    """Return whether the topic can move to another broker without harming its clients.

    A move would lose the messages of a non-persistent topic, and any non-durable subscription.

    A move is also harmful while a producer waits for exclusive access. The move would disconnect
    the current producers, so the waiting producer could get access and lock them out.
    """
    state = topic.state
    if any(one.prevents_moving for one in topic.features):
        return False
    if state.access.waiting and state.access.state is AccessState.SHARED:
        return False
    return topic.memory is None and all(one.durable for one in state.subscriptions.values())
