"""Divides partitions among the members of a group. This module does no I/O."""

import heapq
from collections.abc import Callable, Mapping, Sequence, Set
from typing import Final

from broker.features.groups.api import Partition

Subscribers = Mapping[bytes, Sequence[str]]
"""The members that subscribe to each topic, in a stable order."""
Assignment = dict[str, set[Partition]]
Assignor = Callable[[Subscribers, Mapping[bytes, int], Mapping[str, Set[Partition]]], Assignment]
"""Takes the subscribers, the topics' numbers of partitions, and what every member has now."""


def by_range(
    subscribers: Subscribers, sizes: Mapping[bytes, int], before: Mapping[str, Set[Partition]]
) -> Assignment:
    """Give each member a range of each topic's partitions, like Kafka's range assignor.

    Topics with the same size and subscribers are divided alike.
    """
    after: Assignment = {member: set() for member in before}
    for topic, members in subscribers.items():
        share, extra = divmod(sizes[topic], len(members))
        for place, member in enumerate(members):
            first = place * share + min(place, extra)
            after[member] |= {(topic, at) for at in range(first, first + share + (place < extra))}
    return after


def uniformly(
    subscribers: Subscribers, sizes: Mapping[bytes, int], before: Mapping[str, Set[Partition]]
) -> Assignment:
    """Even out the members' numbers of partitions, and move no partition without need."""
    allowed = {topic: {*members} for topic, members in subscribers.items()}
    owners = {
        (topic, index): member
        for member, partitions in before.items()
        for topic, index in partitions
        if member in allowed.get(topic, ()) and index < sizes[topic]
    }
    loads = dict.fromkeys(before, 0)
    for member in owners.values():
        loads[member] += 1
    for topic, members in subscribers.items():
        least = [(loads[member], member) for member in members]
        heapq.heapify(least)
        for index in range(sizes[topic]):
            if (topic, index) not in owners:
                member = owners[topic, index] = least[0][1]
                loads[member] += 1
                heapq.heapreplace(least, (loads[member], member))
    _balance(subscribers, owners, loads)
    after: Assignment = {member: set() for member in before}
    for partition, member in owners.items():
        after[member].add(partition)
    return after


def _balance(subscribers: Subscribers, owners: dict[Partition, str], loads: dict[str, int]) -> None:
    """Move partitions from the fullest members to subscribers that have at least two fewer."""
    held: dict[str, dict[bytes, list[int]]] = {member: {} for member in loads}
    for (topic, index), member in sorted(owners.items()):
        held[member].setdefault(topic, []).append(index)
    givers = [(-load, member) for member, load in loads.items()]
    heapq.heapify(givers)
    while givers:  # each move lowers the sum of the squared loads
        load, giver = heapq.heappop(givers)
        if -load != loads[giver]:
            continue
        for topic, indexes in held[giver].items():
            taker = min(subscribers[topic], key=loads.__getitem__) if indexes else giver
            if loads[taker] + 1 < loads[giver]:
                owners[topic, indexes[-1]] = taker
                held[taker].setdefault(topic, []).append(indexes.pop())
                for member, change in ((giver, -1), (taker, 1)):
                    loads[member] += change
                    heapq.heappush(givers, (-loads[member], member))
                break


DEFAULT_ASSIGNOR: Final = "uniform"
ASSIGNORS: Final[Mapping[str, Assignor]] = {DEFAULT_ASSIGNOR: uniformly, "range": by_range}
