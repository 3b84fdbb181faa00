"""Measures the load of topics and brokers.

Load is the sum of messages per second and KiB per second, counting both incoming and outgoing
traffic.
"""

import heapq
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import batched
from typing import Final

from broker.cluster.balance.hot_keys import hot_key_share
from broker.cluster.balance.resize_decision import is_hot, use_of
from broker.settings import KIB, BalanceLimits
from broker.topic.state.producer_access import AccessState
from broker.topic.topic import Topic
from broker.topic.traffic import TrafficCounter
from magnetar.admin.values import BrokerLoad, PartitionLoad, TopicLoad
from magnetar.runtime.clock import Clock, yield_to_loop
from tenants.partition_range import partition_range

MEASURED_AT_ONCE: Final = 100
"""The number of topics to measure before yielding to the event loop."""
BUSY_SAMPLES: Final = 10


class BusyMeter:
    """The share of the recent time in which the broker could not have done more work."""

    def __init__(self, busy_s: Callable[[], float], clock: Clock, window_s: float) -> None:
        self._busy_s = busy_s
        self._clock = clock
        self._window_s = window_s
        self._samples = deque([(clock.monotonic_s(), busy_s())])

    def measure(self) -> float:
        """Return that share. Call it periodically, because the window begins at an earlier call."""
        samples = self._samples
        now_s = self._clock.monotonic_s()
        total_s = self._busy_s()
        if now_s - samples[-1][0] >= self._window_s / BUSY_SAMPLES:
            samples.append((now_s, total_s))
        while len(samples) > 1 and samples[1][0] <= now_s - self._window_s:
            samples.popleft()
        began_s, before_s = samples[0]
        return min((total_s - before_s) / max(now_s - began_s, self._window_s), 1.0)


async def busy_topics(topics: Sequence[Topic], clock: Clock, window_s: float) -> dict[Topic, float]:
    """Return the load of each topic whose load is not zero."""
    loads = {}
    for some in batched(topics, MEASURED_AT_ONCE, strict=False):
        now_s = clock.monotonic_s()
        for topic in some:
            if load := _load_of(topic, now_s, window_s):
                loads[topic] = load
        await yield_to_loop()
    return loads


def _load_of(topic: Topic, now_s: float, window_s: float) -> float:
    return sum(_rate(one, now_s, window_s) for one in topic.traffic_counters() if one.active)


def _live_load_of(topic: Topic, now_s: float, window_s: float) -> float:
    """Leave out the reading of backlogs, which a resize would not move to other partitions."""
    incoming = _rate(topic.publishing.traffic, now_s, window_s)
    return sum(min(_rate(one, now_s, window_s), incoming) for one in topic.traffic_counters())


def _rate(counter: TrafficCounter, now_s: float, window_s: float) -> float:
    messages, size_bytes = counter.rates(now_s, window_s)
    return messages + size_bytes / KIB


async def report(
    broker_id: str, topics: Sequence[Topic], busy: float, clock: Clock, limits: BalanceLimits
) -> BrokerLoad:
    """Return the broker's total load, its busiest topics, and the partitions that may be resized.

    Each list of the busiest has at most `limits.reported_topics` topics.
    """
    loads = await busy_topics(topics, clock, limits.window_s)
    cooled_down_s = clock.monotonic_s() - limits.cooldown_s
    movable = (one for one in loads if one.loaded_s <= cooled_down_s and _moves_without_loss(one))
    busiest = heapq.nlargest(limits.reported_topics, movable, key=loads.__getitem__)
    total = sum(loads.values())
    listed = set(heapq.nlargest(limits.reported_topics, loads, key=loads.__getitem__))
    partitions = []
    now_s = clock.monotonic_s()
    for number, topic in enumerate(topics, 1):
        if topic.memory is None and (topic in listed or topic.policies.auto_resize_partitions):
            if load := loads.get(topic, 0.0):
                load = min(load, _live_load_of(topic, now_s, limits.window_s))
            use = use_of(load, total, busy, limits)
            is_just_loaded = now_s - topic.loaded_s < limits.grow_delay_s
            report = _partition_load(topic, load, with_keys=is_hot(use, busy))
            partitions.append(replace(report, is_just_loaded=is_just_loaded))
        if number % MEASURED_AT_ONCE == 0:
            await yield_to_loop()
    return BrokerLoad(
        broker_id=broker_id,
        load=total,
        topics=len(topics),
        movable=tuple(TopicLoad(topic.name, loads[topic]) for topic in busiest),
        busy=busy,
        partitions=tuple(partitions),
    )


def _partition_load(topic: Topic, load: float, *, with_keys: bool) -> PartitionLoad:
    layout = topic.publishing.layout
    allowed = partition_range(topic.policies.auto_resize_partitions)
    return PartitionLoad(
        topic=topic.name,
        load=load,
        hot_key_share=hot_key_share(topic.log) if with_keys else 0.0,
        layout_epoch=layout.epoch,
        layout_partitions=layout.partitions,
        min_partitions=allowed.lowest,
        max_partitions=allowed.highest,
    )


def _moves_without_loss(topic: Topic) -> bool:
    """Return whether the topic can move to another broker without harming its clients.

    A move would lose the messages of a non-persistent topic, and any non-durable subscription.

    A move is also harmful while a producer waits for exclusive access. The move would disconnect
    the current producers, so the waiting producer could get access and lock them out.
    """
    state = topic.state
    if state.access.waiting and state.access.state is AccessState.SHARED:
        return False
    return topic.memory is None and all(one.durable for one in state.subscriptions.values())
